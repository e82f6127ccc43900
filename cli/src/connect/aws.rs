//! Builds the SDK client from the AWS settings in options, environment variables and the AWS files.

use aws_config::meta::region::ProvideRegion;
use aws_config::provider_config::ProviderConfig;
use aws_config::retry::RetryConfig;
use aws_config::{BehaviorVersion, Region, SdkConfig};
use aws_credential_types::provider::SharedCredentialsProvider;
use aws_types::service_config::ServiceConfigKey;
use dynamo_elector::aws_sdk_dynamodb::{Client, config};

use super::credentials::CredentialsSource;
use super::credentials_http;
use super::profile::{AwsProfile, variable};
use super::renewal::ReloadingCredentials;
use super::trust::TrustedCertificates;
use crate::output::{InvalidInput, TableLocation};

#[derive(Debug)]
pub(crate) struct AwsBackend {
    pub(super) client: Client,
    pub(crate) trust: TrustedCertificates,
    pub(crate) region: Region,
    /// The URL of a custom endpoint. `None` for the Region's default endpoint.
    endpoint: Option<String>,
    /// Where the credentials come from.
    pub(crate) source: String,
    /// The access key id. `None` if the credentials could not be loaded at startup.
    pub(crate) key_id: Option<String>,
}

impl AwsBackend {
    /// Loads the settings. The arguments are command-line options, which override environment variables and files.
    pub(super) async fn load(profile: Option<&str>, region: Option<&str>, url: Option<&str>) -> anyhow::Result<Self> {
        let profile = AwsProfile::load(profile).await?;
        let trust = TrustedCertificates::load(variable("AWS_CA_BUNDLE").as_deref().or(profile.get("ca_bundle")))?;

        let version = BehaviorVersion::latest();
        let providers = ProviderConfig::without_region().with_http_client(credentials_http::http_client(&trust)?);
        let providers = providers.with_behavior_version(Some(version));
        let region = find_region(region, &profile, &providers).await?;

        let mut shared = aws_config::defaults(version).profile_name(&profile.name).region(region.clone());
        // Each request has retries of its own. The SDK must not read the user's, because it panics at values that the AWS
        // CLI accepts, such as `retry_mode = legacy`.
        shared = shared.retry_config(RetryConfig::standard());
        if let Some(url) = url {
            shared = shared.endpoint_url(url);
        }
        let shared = shared.http_client(trust.http_client(0)?).no_credentials().load().await;

        let providers = providers.with_region(Some(region.clone()));
        let providers = providers.with_use_fips(shared.use_fips()).with_use_dual_stack(shared.use_dual_stack());
        let mut credentials = CredentialsSource::choose(&profile, &providers).await?;
        credentials.check().await?;
        let source = credentials.name.clone();
        let key_id = credentials.key_id();
        let credentials = if credentials.is_of_profile {
            SharedCredentialsProvider::new(ReloadingCredentials::new(profile, credentials, providers))
        } else {
            SharedCredentialsProvider::new(credentials)
        };

        let client = Client::from_conf(config::Builder::from(&shared).credentials_provider(credentials).build());
        let endpoint = url.map(str::to_owned).or_else(|| configured_endpoint(&shared));
        Ok(Self { client, trust, region, endpoint, source, key_id })
    }

    pub(super) fn location(&self) -> TableLocation {
        let region = self.region.to_string();
        match self.endpoint.clone() {
            Some(url) => TableLocation::Endpoint { url, region },
            None => TableLocation::Region(region),
        }
    }
}

/// The endpoint that environment variables or the profile set. This repeats the SDK's lookup, which has no accessor.
fn configured_endpoint(shared: &SdkConfig) -> Option<String> {
    let key = ServiceConfigKey::builder().service_id("DynamoDB").env("AWS_ENDPOINT_URL").profile("endpoint_url");
    let key = key.build().ok()?;
    let of_service = shared.service_config().and_then(|config| config.load_config(key));
    of_service.or_else(|| shared.endpoint_url().map(str::to_owned))
}

/// The Region that environment variables or the profile set. `None` if the profile can't be read. Sends no request.
pub(crate) async fn configured_region(profile: Option<&str>) -> Option<String> {
    match exported_region() {
        Some(region) => Some(region),
        None => AwsProfile::load(profile).await.ok()?.region(),
    }
}

fn exported_region() -> Option<String> {
    variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"))
}

/// Takes the Region from the option, the environment, the profile or the EC2 metadata service, in this order.
async fn find_region(
    option: Option<&str>,
    profile: &AwsProfile,
    config: &ProviderConfig,
) -> Result<Region, InvalidInput> {
    let region = match option.map(str::to_owned).or_else(exported_region).or_else(|| profile.region()) {
        Some(name) => Some(Region::new(name)),
        None => {
            let metadata_service = aws_config::imds::region::ImdsRegionProvider::builder().configure(config).build();
            ProvideRegion::region(&metadata_service).await
        }
    };
    let advice = "set --region or AWS_REGION, or use --embedded FILE on one machine";
    region.ok_or_else(|| InvalidInput(format!("no AWS Region is configured: {advice}")))
}
