//! A credentials provider that follows changes of the AWS files. The SDK's own provider reads those files only once.
//!
//! The library loads credentials again when DynamoDB refuses them, and before they expire. Each load reads the files.

use std::sync::Arc;

use anyhow::Context;
use aws_config::provider_config::ProviderConfig;
use aws_credential_types::provider::{self, ProvideCredentials, future};
use parking_lot::Mutex;

use super::credentials::CredentialsSource;
use super::profile::AwsProfile;

#[derive(Debug)]
pub(super) struct ReloadingCredentials {
    config: ProviderConfig,
    latest: Mutex<Arc<ProfileSnapshot>>,
}

/// One version of the profile, with the source of credentials that it configures.
#[derive(Debug)]
struct ProfileSnapshot {
    profile: AwsProfile,
    source: CredentialsSource,
}

impl ReloadingCredentials {
    pub(super) fn new(profile: AwsProfile, source: CredentialsSource, config: ProviderConfig) -> Self {
        Self { config, latest: Mutex::new(Arc::new(ProfileSnapshot { profile, source })) }
    }

    async fn load(&self) -> provider::Result {
        let known = Arc::clone(&self.latest.lock());
        match self.read_change(&known.profile).await {
            Ok(Some(changed)) => {
                let credentials = changed.source.provide_credentials().await?;
                *self.latest.lock() = Arc::new(changed);
                return Ok(credentials);
            }
            // Keep the existing source, because it may have cached a session.
            Ok(None) => {}
            // A file may be half written. That must not switch to another identity, such as the machine's role.
            Err(error) => tracing::warn!("the earlier AWS settings stay in use: {error:#}"),
        }
        known.source.provide_credentials().await
    }

    /// Reads the AWS files again. Returns `None` if they are unchanged.
    async fn read_change(&self, known: &AwsProfile) -> anyhow::Result<Option<ProfileSnapshot>> {
        let profile = known.read_again().await?;
        if profile == *known {
            return Ok(None);
        }
        let source = CredentialsSource::of_profile(&profile, &self.config).await?;
        let source = source.with_context(|| format!("profile {} has no credentials any more", profile.name))?;
        Ok(Some(ProfileSnapshot { profile, source }))
    }
}

impl ProvideCredentials for ReloadingCredentials {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(self.load())
    }
}
