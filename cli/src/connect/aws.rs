//! The SDK client that the AWS settings of this machine describe.

use aws_config::meta::region::ProvideRegion;
use aws_config::provider_config::ProviderConfig;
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
    /// `None` for the usual endpoint of the Region.
    endpoint: Option<String>,
    /// Where the credentials come from.
    pub(crate) source: String,
    /// `None` if they could not be loaded yet.
    pub(crate) key_id: Option<String>,
}

impl AwsBackend {
    /// The arguments are options, which win over variables and files.
    pub(super) async fn load(profile: Option<&str>, region: Option<&str>, url: Option<&str>) -> anyhow::Result<Self> {
        let profile = AwsProfile::load(profile).await?;
        let trust = TrustedCertificates::load(variable("AWS_CA_BUNDLE").as_deref().or(profile.get("ca_bundle")))?;
        let version = BehaviorVersion::latest();
        let providers = ProviderConfig::without_region().with_http_client(credentials_http::http_client(&trust)?);
        let providers = providers.with_behavior_version(Some(version));
        let region = find_region(region, &profile, &providers).await?;
        let mut shared = aws_config::defaults(version).profile_name(&profile.name).region(region.clone());
        if let Some(url) = url {
            shared = shared.endpoint_url(url);
        }
        let shared = shared.http_client(trust.http_client(0)?).no_credentials().load().await;
        let providers = providers.with_region(Some(region.clone()));
        let providers = providers.with_use_fips(shared.use_fips()).with_use_dual_stack(shared.use_dual_stack());
        let mut credentials = CredentialsSource::choose(&profile, &providers).await?;
        credentials.check().await?;
        let (source, key_id) = (credentials.name.clone(), credentials.key_id());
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

/// The endpoint in variables or in the profile. The SDK's client chooses it in the same way, but has no accessor for it.
fn configured_endpoint(shared: &SdkConfig) -> Option<String> {
    let key = ServiceConfigKey::builder().service_id("DynamoDB").env("AWS_ENDPOINT_URL").profile("endpoint_url");
    let key = key.build().ok()?;
    let of_service = shared.service_config().and_then(|config| config.load_config(key));
    of_service.or_else(|| shared.endpoint_url().map(str::to_owned))
}

/// The Region in variables or in the profile, if that can be read. Sends no request.
pub(crate) async fn configured_region(profile: Option<&str>) -> Option<String> {
    match exported_region() {
        Some(region) => Some(region),
        None => AwsProfile::load(profile).await.ok()?.region(),
    }
}

fn exported_region() -> Option<String> {
    variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"))
}

async fn find_region(
    option: Option<&str>,
    profile: &AwsProfile,
    config: &ProviderConfig,
) -> Result<Region, InvalidInput> {
    let region = match option.map(str::to_owned).or_else(exported_region).or_else(|| profile.region()) {
        Some(name) => Some(Region::new(name)),
        None => {
            ProvideRegion::region(&aws_config::imds::region::ImdsRegionProvider::builder().configure(config).build())
                .await
        }
    };
    let advice = "set --region or AWS_REGION, or use --embedded FILE on one machine";
    region.ok_or_else(|| InvalidInput(format!("no AWS Region is configured: {advice}")))
}
