//! The AWS profile that applies, and the variables beside it.

use anyhow::{Context, ensure};
use aws_config::profile::{Profile, ProfileSet};
use aws_runtime::env_config::file::{EnvConfigFileKind, EnvConfigFiles};
use aws_types::os_shim_internal::{Env, Fs};

use crate::input;
use crate::output::InvalidInput;

/// `None` also if it is empty.
pub(super) fn variable(name: &str) -> Option<String> {
    input::word(&std::env::var(name).ok()?).ok()
}

pub(super) struct AwsProfile {
    pub(super) name: String,
    /// `--profile` has named it, so credentials in variables do not count.
    pub(super) is_explicit: bool,
    all: ProfileSet,
}

impl AwsProfile {
    pub(super) async fn load(option: Option<&str>) -> anyhow::Result<Self> {
        let of_variable = |name| Some((name, variable(name)?));
        let named = option.map(|name| ("--profile", name.to_owned()));
        let named = named.or_else(|| of_variable("AWS_PROFILE")).or_else(|| of_variable("AWS_DEFAULT_PROFILE"));
        let all = match read(&EnvConfigFiles::default()).await {
            // The files do not decide who signs.
            Err(_) if named.is_none() && variable("AWS_ACCESS_KEY_ID").is_some() => ProfileSet::default(),
            all => all?,
        };
        if let Some((setting, name)) = &named {
            let message = format!("there is no AWS profile {name}: check {setting} and `aws configure list-profiles`");
            ensure!(name == "default" || all.get_profile(name).is_some(), InvalidInput(message));
        }
        Ok(Self {
            name: named.map_or_else(|| "default".to_owned(), |(_, name)| name),
            is_explicit: option.is_some(),
            all,
        })
    }

    pub(super) fn get(&self, setting: &str) -> Option<&str> {
        self.all.get_profile(&self.name)?.get(setting).filter(|value| !value.is_empty())
    }

    /// This profile, and those whose credentials assume its role. The SDK reports a circle.
    pub(super) fn chain(&self) -> impl Iterator<Item = &Profile> {
        let source =
            |profile: &&Profile| self.all.get_profile(profile.get("role_arn").and(profile.get("source_profile"))?);
        std::iter::successors(self.all.get_profile(&self.name), source).take(self.all.profiles().count())
    }

    /// The part of it that is in the file `credentials`.
    pub(super) async fn in_credentials_file(&self) -> Option<Profile> {
        let file = EnvConfigFiles::builder().include_default_credentials_file(true);
        let file = file.with_contents(EnvConfigFileKind::Config, "").build();
        read(&file).await.ok()?.get_profile(&self.name).cloned()
    }
}

async fn read(files: &EnvConfigFiles) -> anyhow::Result<ProfileSet> {
    aws_config::profile::load(&Fs::real(), &Env::real(), files, None).await.context("can't read the AWS settings")
}
