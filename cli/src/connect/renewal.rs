//! Credentials of a profile, which follow changes of the AWS files. The SDK's provider reads those files only once.
//!
//! The library loads credentials again when DynamoDB refuses them, and before they expire. Each load reads the files.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Context;
use aws_config::provider_config::ProviderConfig;
use aws_credential_types::provider::{self, ProvideCredentials, future};

use super::credentials::CredentialsSource;
use super::profile::AwsProfile;

#[derive(Debug)]
pub(super) struct ReloadingCredentials {
    config: ProviderConfig,
    latest: Mutex<Arc<ProfileSnapshot>>,
}

/// What the files said, and the source that this describes.
#[derive(Debug)]
struct ProfileSnapshot {
    profile: AwsProfile,
    source: CredentialsSource,
}

impl ReloadingCredentials {
    pub(super) fn new(profile: AwsProfile, source: CredentialsSource, config: ProviderConfig) -> Self {
        Self { config, latest: Mutex::new(Arc::new(ProfileSnapshot { profile, source })) }
    }

    fn latest(&self) -> MutexGuard<'_, Arc<ProfileSnapshot>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn load(&self) -> provider::Result {
        let known = Arc::clone(&self.latest());
        match self.read_change(&known.profile).await {
            Ok(Some(changed)) => {
                let credentials = changed.source.provide_credentials().await?;
                *self.latest() = Arc::new(changed);
                return Ok(credentials);
            }
            // The source stays, since it may remember a session.
            Ok(None) => {}
            // A file may be half written. That is no reason to sign as someone else, such as the role of the machine.
            Err(error) => tracing::warn!("the earlier AWS settings stay in use: {error:#}"),
        }
        known.source.provide_credentials().await
    }

    /// `None` if the files say what they said before.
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
