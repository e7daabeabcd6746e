//! Opens `SOURCE`. The bucket's Secret was in the lost cluster, so the credentials come from the
//! variables and files that the cloud's own tools read, and otherwise from the machine's identity.

use std::path::{Path, PathBuf};

use etcd_operator_backup::{
    AwsProfile, AwsProfileError, Bucket, Credentials, Encryption, GoogleKey, Provider, Redacted,
    Store,
};

use super::error::{RebuildError, Result, SINGLE_SNAPSHOT, at, refuse};

/// Looks up an environment variable.
type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Opens the store without sending a request.
pub(super) fn open(source: &str, ca_file: Option<&Path>) -> Result<Store> {
    let Some((scheme, path)) = source.split_once("://") else {
        if !Path::new(source).is_dir() {
            return refuse(format!(
                "SOURCE: {source} is not a directory; name a copy of the backup's whole prefix, or \
                 a URL such as s3://BUCKET/PREFIX. {SINGLE_SNAPSHOT}"
            ));
        }
        return Ok(Store::directory(Path::new(source))?);
    };
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let mut bucket = locate(scheme, path.trim_end_matches('/'), &variable)?;
    let is_s3 = matches!(bucket.provider, Provider::S3 { .. });
    let aws_ca_file = variable("AWS_CA_BUNDLE").filter(|_| is_s3).map(PathBuf::from);
    if let Some(file) = ca_file.or(aws_ca_file.as_deref()) {
        bucket.ca = Some(std::fs::read(file).map_err(at(file))?);
    }
    Ok(bucket.store()?)
}

fn locate(scheme: &str, path: &str, variable: Environment<'_>) -> Result<Bucket> {
    let (first, rest) = path.split_once('/').unwrap_or((path, ""));
    match scheme {
        "s3" => s3(path, None, variable),
        "https" => s3(rest, Some(format!("https://{first}")), variable),
        "gs" => {
            let token = variable("CLOUDSDK_AUTH_ACCESS_TOKEN").map(Redacted).map(GoogleKey::Token);
            Ok(bucket(path, None, Provider::Google(token)))
        }
        "abs" => {
            let key = variable("AZURE_STORAGE_KEY").map(Redacted);
            let provider = Provider::Azure { account: first.to_owned(), key };
            Ok(bucket(rest, variable("AZURE_STORAGE_SERVICE_ENDPOINT"), provider))
        }
        _ => Err(RebuildError::Usage(format!(
            "SOURCE: {scheme}:// is not supported; use s3://, gs://, abs://, https:// or a directory"
        ))),
    }
}

fn bucket(path: &str, endpoint: Option<String>, provider: Provider) -> Bucket {
    let endpoint = endpoint.unwrap_or_default();
    Bucket { path: path.to_owned(), endpoint, ca: None, address: None, provider }
}

/// A variable wins over the profile, as in the AWS command line.
fn s3(path: &str, endpoint: Option<String>, variable: Environment<'_>) -> Result<Bucket> {
    let read = |name: &str, default: &str| {
        let in_home = || Some(format!("{}/.aws/{default}", variable("HOME")?));
        let file = variable(name).or_else(in_home);
        file.and_then(|file| std::fs::read_to_string(file).ok()).unwrap_or_default()
    };
    let named = variable("AWS_PROFILE");
    let name = named.as_deref().unwrap_or("default");
    let (profile, missing_key) = AwsProfile::read_named(
        name,
        &read("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
        &read("AWS_CONFIG_FILE", "config"),
    );
    let credentials = match (access_key(variable)?, missing_key) {
        (Some(key), _) => Some(key),
        (None, None) => Some(profile.credentials),
        (None, Some(AwsProfileError::NoKey)) if named.is_none() => None,
        (None, Some(_)) => {
            return refuse(format!(
                "the AWS profile {name} has no access key; set AWS_ACCESS_KEY_ID and \
                 AWS_SECRET_ACCESS_KEY, as `aws configure export-credentials --format env` prints \
                 them"
            ));
        }
    };
    let endpoint = endpoint
        .or_else(|| variable("AWS_ENDPOINT_URL_S3"))
        .or_else(|| variable("AWS_ENDPOINT_URL"))
        .unwrap_or(profile.endpoint);
    let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
    let provider = Provider::S3 {
        region: region.unwrap_or(profile.region),
        path_style: profile.path_style || !endpoint.is_empty(),
        credentials,
        encryption: Encryption::default(),
    };
    Ok(bucket(path, Some(endpoint), provider))
}

fn access_key(variable: Environment<'_>) -> Result<Option<Credentials>> {
    let token = variable("AWS_SESSION_TOKEN").map(Redacted);
    match (variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")) {
        (Some(id), Some(secret)) => Ok(Some(Credentials { id, secret: Redacted(secret), token })),
        (None, None) => Ok(None),
        _ => refuse("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set; set both"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_wins_over_the_profile_and_a_profile_without_a_key_still_has_its_region() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let profiles = "[profile keyed]\naws_access_key_id = FILE\naws_secret_access_key = x\n\
                        [profile login]\nsso_session = work\nregion = eu-west-1\n";
        std::fs::write(&file, profiles).unwrap();
        let describe = |variables: &[(&str, &str)]| {
            let variable = |name: &str| match name {
                "AWS_CONFIG_FILE" => Some(file.path().display().to_string()),
                _ => variables.iter().find(|pair| pair.0 == name).map(|pair| pair.1.to_owned()),
            };
            match locate("s3", "bucket/prefix", &variable).map(|bucket| bucket.provider) {
                Ok(Provider::S3 { region, credentials: Some(key), .. }) => key.id + " " + &region,
                other => format!("{other:?}"),
            }
        };
        assert_eq!(describe(&[("AWS_PROFILE", "keyed")]), "FILE ");
        let login = ("AWS_PROFILE", "login");
        assert!(describe(&[login]).contains("export-credentials"));
        let exported = [login, ("AWS_ACCESS_KEY_ID", "SET"), ("AWS_SECRET_ACCESS_KEY", "x")];
        assert_eq!(describe(&exported), "SET eu-west-1");
    }

    #[test]
    fn each_url_that_a_status_prints_leads_to_the_same_location() {
        for url in ["s3://b/p/q", "gs://b/p", "abs://account/b/p", "https://s3.example:9000/b/p"] {
            let (scheme, path) = url.split_once("://").unwrap();
            assert_eq!(locate(scheme, path, &|_| None).unwrap().location(), url);
        }
    }
}
