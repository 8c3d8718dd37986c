//! Turns a URL and the environment into a client. Nothing here sends a request.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ClientConfigKey, ObjectStore, RetryConfig};
use url::Url;

/// The parameters of an `s3://` URL. None of them is a secret, because the URL appears in logs.
const PARAMETERS: [&str; 7] = [
    "endpoint",
    "region",
    "virtual_hosted_style_request",
    "server_side_encryption",
    "sse_kms_key_id",
    "sse_bucket_key_enabled",
    "disable_bulk_delete",
];
/// The library repeats a request after a brief failure. Longer outages are left to the callers.
const RETRIES: usize = 2;
const RETRY_WINDOW: Duration = Duration::from_secs(5);
/// Replaces the library's timeout, which is too short for a large upload. `client` sets one for each request.
const LIBRARY_TIMEOUT: &str = "1h";

/// A store, and the place in it that a URL names.
pub(crate) struct Connection {
    pub store: Arc<dyn ObjectStore>,
    pub prefix: Path,
    /// `s3://bucket` or `file://`, for messages.
    pub origin: String,
    /// The folder of a `file://` URL.
    pub folder: Option<PathBuf>,
}

/// An error never repeats the URL, which might contain a secret by mistake.
pub(crate) fn connect(url: &str) -> Result<Connection, String> {
    const FORMS: &str = "use s3://BUCKET/PREFIX or file:///FOLDER";
    // The parser would drop these without an error.
    if url.contains('#') || url.contains(char::is_control) {
        return Err("it must not contain `#` or a control character".to_owned());
    }
    let url = Url::parse(url).map_err(|error| format!("{error}; {FORMS}"))?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err("it must not contain credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned());
    }
    let prefix = Path::from_url_path(url.path()).map_err(|error| error.to_string())?;
    match (url.scheme(), url.host_str()) {
        ("s3", Some(_)) if url.port().is_some() => Err("name the server with ?endpoint=http://HOST:PORT".to_owned()),
        ("s3", Some(_)) if url.path().contains('&') => Err("the first parameter must follow `?`, not `&`".to_owned()),
        ("s3", Some(bucket)) => {
            let store = Arc::new(s3(&url)?.with_bucket_name(bucket).build().map_err(|error| error.to_string())?);
            Ok(Connection { store, prefix, origin: format!("s3://{bucket}"), folder: None })
        }
        ("file", None) if url.query().is_none() => {
            // Replicas delete their copies after an upload, so it must survive a power cut.
            let store = Arc::new(LocalFileSystem::new().with_fsync(true));
            Ok(Connection { store, prefix, origin: "file://".to_owned(), folder: url.to_file_path().ok() })
        }
        _ => Err(FORMS.to_owned()),
    }
}

fn s3(url: &Url) -> Result<AmazonS3Builder, String> {
    let mut builder = with_profile(AmazonS3Builder::from_env())?;
    for (name, value) in url.query_pairs() {
        let key = name.parse().ok().filter(|_| PARAMETERS.contains(&&*name));
        let key = key.ok_or_else(|| format!("unknown parameter `{name}`; use {}", PARAMETERS.join(", ")))?;
        if url.query_pairs().filter(|(other, _)| *other == name).count() > 1 {
            return Err(format!("the parameter `{name}` is given more than once"));
        }
        builder = builder.with_config(if key == Key::Endpoint { Key::S3Endpoint } else { key }, value);
    }
    let setting = |name: &str| builder.get_config_value(&name.parse().ok()?);
    let uses_kms = setting("server_side_encryption").is_some_and(|kind| kind.starts_with("aws:kms"));
    if setting("sse_kms_key_id").is_some() && !uses_kms {
        return Err("sse_kms_key_id has no effect without server_side_encryption=aws:kms".to_owned());
    }
    // The library panics if it cannot build a request's URL or headers, so check what goes into them.
    let is_name = |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    if !url.host_str().is_some_and(is_name) || !builder.get_config_value(&Key::Region).as_deref().is_none_or(is_name) {
        return Err("a bucket and a region have only letters, digits, dots, underscores and hyphens".to_owned());
    }
    let mut credentials = [Key::AccessKeyId, Key::Token].into_iter().filter_map(|key| builder.get_config_value(&key));
    if credentials.any(|text| !text.chars().all(|c| c.is_ascii_graphic())) {
        return Err("the access key ID or the session token contains a space or a line break".to_owned());
    }
    if let Some(endpoint) = [Key::S3Endpoint, Key::Endpoint].iter().find_map(|key| builder.get_config_value(key)) {
        let is_http = |at: &Url| {
            matches!(at.scheme(), "http" | "https")
                && at.domain().is_none_or(is_name)
                && at.username().is_empty()
                && at.password().is_none()
                && at.query().is_none()
                && at.fragment().is_none()
        };
        let endpoint =
            Url::parse(&endpoint).ok().filter(is_http).ok_or("the endpoint must be http[s]://HOST[:PORT]")?;
        builder = builder
            .with_allow_http(endpoint.scheme() == "http")
            .with_config(Key::S3Endpoint, endpoint.as_str().trim_end_matches('/'));
    }
    let retry = RetryConfig { max_retries: RETRIES, retry_timeout: RETRY_WINDOW, ..RetryConfig::default() };
    Ok(builder.with_retry(retry).with_config(Key::Client(ClientConfigKey::Timeout), LIBRARY_TIMEOUT))
}

/// Adds the keys from AWS's shared credentials file, which the library does not read. The environment comes first.
fn with_profile(mut builder: AmazonS3Builder) -> Result<AmazonS3Builder, String> {
    if [Key::AccessKeyId, Key::WebIdentityTokenFile].iter().any(|key| builder.get_config_value(key).is_some()) {
        return Ok(builder);
    }
    let file = std::env::var_os("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from);
    let file = file.or_else(|| Some(std::env::home_dir()?.join(".aws/credentials"))).unwrap_or_default();
    let (text, name) = (std::fs::read_to_string(&file).unwrap_or_default(), std::env::var("AWS_PROFILE").ok());
    let values = profile(&text, name.as_deref().unwrap_or("default"));
    if let Some(name) = name.filter(|_| !values.contains_key(Key::AccessKeyId.as_ref())) {
        return Err(format!("AWS_PROFILE is `{name}`, but {} has no keys for it", file.display()));
    }
    for key in [Key::AccessKeyId, Key::SecretAccessKey, Key::Token] {
        if let Some(value) = values.get(key.as_ref()) {
            builder = builder.with_config(key, *value);
        }
    }
    Ok(builder)
}

/// The values in one section of a credentials file.
pub(crate) fn profile<'a>(text: &'a str, name: &str) -> BTreeMap<&'a str, &'a str> {
    let section = text.lines().map(str::trim).skip_while(|line| *line != format!("[{name}]")).skip(1);
    let pairs = section.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('='));
    pairs.map(|(key, value)| (key.trim(), value.trim())).collect()
}
