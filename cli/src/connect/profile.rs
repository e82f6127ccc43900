//! Selects the AWS profile, and reads its settings from the AWS files.

use anyhow::{anyhow, ensure};
use aws_config::profile::{Profile, ProfileSet};
use aws_runtime::env_config::file::{EnvConfigFileKind, EnvConfigFiles};
use aws_types::os_shim_internal::{Env, Fs};

use crate::input;
use crate::output::InvalidInput;

/// Settings whose value can't have a second line.
const ONE_LINE_SETTINGS: [&str; 9] = [
    "region",
    "aws_access_key_id",
    "aws_secret_access_key",
    "aws_session_token",
    "role_arn",
    "source_profile",
    "sso_session",
    "sso_account_id",
    "sso_role_name",
];

/// Reads an environment variable. An empty variable counts as unset.
pub(super) fn variable(name: &str) -> Option<String> {
    input::word(&std::env::var(name).ok()?).ok()
}

#[derive(PartialEq, Eq)]
pub(super) struct AwsProfile {
    pub(super) name: String,
    /// Whether `--profile` has selected the profile. Credentials in environment variables are then ignored.
    pub(super) is_explicit: bool,
    all: ProfileSet,
}

impl std::fmt::Debug for AwsProfile {
    /// Shows only the name, because the settings contain secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AwsProfile").field("name", &self.name).finish_non_exhaustive()
    }
}

impl AwsProfile {
    pub(super) async fn load(option: Option<&str>) -> anyhow::Result<Self> {
        let of_variable = |name| Some((name, variable(name)?));
        let named = option.map(|name| ("--profile", name.to_owned()));
        let named = named.or_else(|| of_variable("AWS_PROFILE")).or_else(|| of_variable("AWS_DEFAULT_PROFILE"));

        let all = match read(&EnvConfigFiles::default()).await {
            // Unreadable files are no error if the credentials come from environment variables.
            Err(_) if named.is_none() && variable("AWS_ACCESS_KEY_ID").is_some() => ProfileSet::default(),
            all => all?,
        };
        if let Some((setting, name)) = &named {
            let advice =
                format!("check {setting} and `aws configure list-profiles`, and that its header is not indented");
            let message = format!("there is no AWS profile {name}: {advice}");
            ensure!(name == "default" || all.get_profile(name).is_some(), InvalidInput(message));
        }

        let name = named.map_or_else(|| "default".to_owned(), |(_, name)| name);
        let profile = Self { name, is_explicit: option.is_some(), all };
        profile.warn_of_continued_values();
        Ok(profile)
    }

    /// Reads the AWS files again, and returns the current version of this profile.
    pub(super) async fn read_again(&self) -> anyhow::Result<Self> {
        Ok(Self {
            name: self.name.clone(),
            is_explicit: self.is_explicit,
            all: read(&EnvConfigFiles::default()).await?,
        })
    }

    /// Warns of indented lines, which the SDK appends to the value above, even comments that the AWS CLI would skip.
    fn warn_of_continued_values(&self) {
        for profile in self.chain() {
            let is_continued = |setting: &&str| profile.get(setting).is_some_and(|value| value.trim().contains('\n'));
            for setting in ONE_LINE_SETTINGS.into_iter().filter(is_continued) {
                let name = profile.name();
                tracing::warn!(
                    "AWS profile {name}: the line after {setting} is indented, so it is read as part of that value"
                );
            }
        }
    }

    pub(super) fn get(&self, setting: &str) -> Option<&str> {
        self.all.get_profile(&self.name)?.get(setting).filter(|value| !value.is_empty())
    }

    pub(super) fn region(&self) -> Option<String> {
        self.chain().find_map(|profile| profile.get("region")).map(str::to_owned)
    }

    /// This profile, followed by the chain of source profiles through which it assumes its role. A cycle is cut off
    /// here, and reported by the SDK.
    pub(super) fn chain(&self) -> impl Iterator<Item = &Profile> {
        let source = |profile: &&Profile| {
            profile.get("role_arn")?;
            self.all.get_profile(profile.get("source_profile")?)
        };
        std::iter::successors(self.all.get_profile(&self.name), source).take(self.all.profiles().count())
    }

    /// The settings of this profile that are in the file `credentials`, without those in the file `config`.
    pub(super) async fn in_credentials_file(&self) -> Option<Profile> {
        let file = EnvConfigFiles::builder().include_default_credentials_file(true);
        let file = file.with_contents(EnvConfigFileKind::Config, "").build();
        read(&file).await.ok()?.get_profile(&self.name).cloned()
    }
}

async fn read(files: &EnvConfigFiles) -> anyhow::Result<ProfileSet> {
    aws_config::profile::load(&Fs::real(), &Env::real(), files, None).await.map_err(|error| {
        let error = anyhow::Error::new(error);
        // The root cause names the file and the line.
        let cause = error.root_cause().to_string().replace("\n ", "");
        match indentation_advice(&cause) {
            Some(advice) => anyhow!("can't read the AWS settings: {cause}; {advice}"),
            None => error.context("can't read the AWS settings"),
        }
    })
}

/// Advice for indented lines that the AWS CLI accepts but the SDK rejects. The SDK's errors differ only in their text.
fn indentation_advice(cause: &str) -> Option<&'static str> {
    if cause.contains("found continuation") {
        Some("that line is indented: remove the indentation from the lines of its profile")
    } else if cause.contains("sub-property") {
        Some("that line is indented, but has no name = value: remove its indentation")
    } else if cause.contains("Expected a profile definition") {
        Some("begin the file with a header such as [default], without indentation")
    } else {
        None
    }
}
