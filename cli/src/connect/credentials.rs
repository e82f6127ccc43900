//! Chooses the source of AWS credentials. Sources are tried in the order of the AWS CLI, which differs from the SDK's.

use std::time::{Duration, SystemTime};

use anyhow::ensure;
use aws_config::ecs::EcsCredentialsProvider;
use aws_config::environment::EnvironmentVariableCredentialsProvider;
use aws_config::imds::credentials::ImdsCredentialsProvider;
use aws_config::profile::ProfileFileCredentialsProvider;
use aws_config::provider_config::ProviderConfig;
use aws_config::web_identity_token::WebIdentityTokenCredentialsProvider;
use aws_credential_types::Credentials;
use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{ProvideCredentials, SharedCredentialsProvider, future};
use aws_smithy_runtime_api::client::result::ConnectorError;
use tokio::time::{Instant, timeout};

use super::profile::{AwsProfile, variable};
use crate::output::{NoCredentials, without_session_token};

/// The time limit for loading credentials, which is the same as in the library.
const LOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// For this long after startup, all clients reuse the first credentials, because a `credential_process` may prompt the
/// user each time that it runs.
const REUSE_TIME: Duration = Duration::from_secs(30);
/// Parts of the error codes with which STS, SSO and sign-in report an outage rather than a wrong configuration.
const OUTAGE_CODES: [&str; 6] =
    ["Throttl", "TooManyRequests", "ServiceUnavailable", "InternalFailure", "InternalServer", "IDPCommunication"];

#[derive(Debug)]
pub(super) struct CredentialsSource {
    /// Describes the source in messages, after the words "credentials from".
    pub(super) name: String,
    /// Whether the source is configured in the AWS files, rather than by environment variables or the platform.
    pub(super) is_of_profile: bool,
    provider: SharedCredentialsProvider,
    /// What the user should do if loading fails. `None` for the platform's credentials, which may only be late.
    advice: Option<String>,
    /// The credentials that [`check`](Self::check) has loaded, and when it did so.
    first: Option<(Instant, Credentials)>,
}

impl CredentialsSource {
    fn new(name: &str, provider: impl ProvideCredentials + 'static, advice: Option<String>) -> Self {
        let provider = SharedCredentialsProvider::new(provider);
        Self { name: name.to_owned(), is_of_profile: false, provider, advice, first: None }
    }

    pub(super) async fn choose(profile: &AwsProfile, config: &ProviderConfig) -> anyhow::Result<Self> {
        let is_exported = |name| !profile.is_explicit && variable(name).is_some();
        if is_exported("AWS_ACCESS_KEY_ID") {
            let advice = Some("set AWS_SECRET_ACCESS_KEY too".to_owned());
            return Ok(Self::new("AWS_ACCESS_KEY_ID", EnvironmentVariableCredentialsProvider::new(), advice));
        }
        if is_exported("AWS_WEB_IDENTITY_TOKEN_FILE") && profile.get("role_arn").is_none() {
            let provider = WebIdentityTokenCredentialsProvider::builder().configure(config).build();
            return Ok(Self::new("AWS_WEB_IDENTITY_TOKEN_FILE", provider, None));
        }

        if let Some(source) = Self::of_profile(profile, config).await? {
            return Ok(Self { is_of_profile: true, ..source });
        }

        let container_uris = ["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI"];
        if container_uris.into_iter().any(|name| variable(name).is_some()) {
            let provider = EcsCredentialsProvider::builder().configure(config).build();
            return Ok(Self::new("the role of this task or pod", provider, None));
        }

        let is_disabled = variable("AWS_EC2_METADATA_DISABLED").is_some_and(|text| text.eq_ignore_ascii_case("true"));
        ensure!(
            !is_disabled,
            NoCredentials(format!(
                "no AWS credentials are configured for the profile {}: run `aws login`, \
                 or choose another --profile; that option ignores exported keys",
                profile.name
            ))
        );
        let provider = ImdsCredentialsProvider::builder().configure(config).build();
        Ok(Self::new("the EC2 instance role, since no others are configured", provider, None))
    }

    /// The source that the profile configures. `None` if the profile has no setting about credentials.
    pub(super) async fn of_profile(profile: &AwsProfile, config: &ProviderConfig) -> anyhow::Result<Option<Self>> {
        let name = &profile.name;
        let settings = [
            "role_arn",
            "web_identity_token_file",
            "credential_source",
            "sso_role_name",
            "sso_account_id",
            "login_session",
            "credential_process",
            "aws_access_key_id",
        ];
        let Some(setting) = settings.into_iter().find(|setting| profile.get(setting).is_some()) else {
            return Ok(None);
        };

        // As in the AWS CLI, keys in the file `credentials` take precedence over these two settings.
        if matches!(setting, "login_session" | "credential_process")
            && let Some(file) = profile.in_credentials_file().await
            && let Some((key, secret)) = file.get("aws_access_key_id").zip(file.get("aws_secret_access_key"))
        {
            let keys = Credentials::new(key, secret, file.get("aws_session_token").map(str::to_owned), None, "file");
            return Ok(Some(Self::new(&format!("aws_access_key_id of profile {name}"), keys, None)));
        }

        ensure!(
            profile.chain().all(|link| link.get("role_arn").and(link.get("mfa_serial")).is_none()),
            NoCredentials(format!(
                "profile {name} needs a code for its mfa_serial, which dynamo-elector can't prompt for: run \
                 `eval \"$(aws configure export-credentials --profile {name} --format env)\"`, and leave out --profile"
            ))
        );

        let advice = profile.chain().last().and_then(|base| match base.name() {
            _ if base.get("credential_source").is_some() => None,
            name if base.get("sso_role_name").is_some() => Some(format!("run `aws sso login --profile {name}`")),
            name if base.get("login_session").is_some() => Some(format!("run `aws login --profile {name}`")),
            _ => Some("correct the profile".to_owned()),
        });
        let provider = ProfileFileCredentialsProvider::builder().configure(config).profile_name(name).build();
        Ok(Some(Self::new(&format!("{setting} of profile {name}"), provider, advice)))
    }

    /// Loads credentials once, so that a wrong configuration fails at startup. An outage is only logged, because the
    /// lock client retries.
    pub(super) async fn check(&mut self) -> Result<(), NoCredentials> {
        let error = match timeout(LOAD_TIMEOUT, self.provider.provide_credentials()).await {
            Ok(Ok(credentials)) => {
                self.first = Some((Instant::now(), credentials));
                return Ok(());
            }
            Ok(Err(error)) => error,
            Err(_) => CredentialsError::provider_timed_out(LOAD_TIMEOUT),
        };

        let advice = match error {
            CredentialsError::InvalidConfiguration(_) => Some("correct the AWS settings"),
            CredentialsError::ProviderTimedOut(_) => None,
            _ => self.advice.as_deref(),
        };
        let error = anyhow::Error::new(error);
        let mut causes: Vec<_> = error.chain().map(|cause| without_session_token(&cause.to_string())).collect();
        causes.dedup();
        let message = format!("no credentials from {}: {}", self.name, causes.join(": ").trim());

        let is_outage = error.chain().any(|cause| cause.is::<ConnectorError>())
            || OUTAGE_CODES.iter().any(|code| message.contains(code));
        match advice {
            Some(advice) if !is_outage => return Err(NoCredentials(format!("{message}; {advice}"))),
            _ => tracing::warn!("{message}"),
        }
        Ok(())
    }

    /// The access key id of the first credentials. It is no secret, because each request contains it.
    pub(super) fn key_id(&self) -> Option<String> {
        self.first.as_ref().map(|(_, credentials)| credentials.access_key_id().to_owned())
    }
}

impl ProvideCredentials for CredentialsSource {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        let stays_valid =
            |first: &Credentials| first.expiry().is_none_or(|end| end > SystemTime::now() + 2 * REUSE_TIME);
        match &self.first {
            Some((loaded_at, first)) if loaded_at.elapsed() < REUSE_TIME && stays_valid(first) => {
                future::ProvideCredentials::ready(Ok(first.clone()))
            }
            _ => self.provider.provide_credentials(),
        }
    }

    fn fallback_on_interrupt(&self) -> Option<Credentials> {
        self.provider.fallback_on_interrupt()
    }
}
