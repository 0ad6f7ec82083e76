//! Backups in a bucket of S3 or a compatible service.

mod connections;

use std::{
    env,
    error::Error,
    ffi::OsStr,
    io::{self, Read, Write},
    iter,
    sync::Arc,
    time::Duration,
};

use bytes::{Buf, Bytes};
use futures::{StreamExt, stream::BoxStream};
use object_store::{
    ObjectMeta, ObjectStore, ObjectStoreExt, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum},
    buffered::BufWriter,
    path::Path,
};
use tokio::{io::AsyncWriteExt, runtime::Runtime};

use self::connections::Connector;
use super::BackupStore;

/// Parts of an upload that are sent at the same time. Each has 10 MiB.
const PARTS_MAX: usize = 2;
/// Time from the start of a request in which it is repeated or resumed, ten times at most. A transfer over a slow
/// link takes that long.
const RETRY_WITHIN: Duration = Duration::from_hours(1);

/// Variables with which AWS's tools find their settings in files. No such file is read here.
const FILE_VARIABLES: [&str; 3] = ["AWS_PROFILE", "AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"];

/// The objects directly below a prefix of a bucket.
pub(super) struct Bucket {
    store: Arc<AmazonS3>,
    prefix: Path,
    runtime: Arc<Runtime>,
}

impl Bucket {
    /// Opens a bucket. Credentials, region and endpoint come from the usual environment variables, such as
    /// `AWS_ACCESS_KEY_ID`.
    pub(super) fn open(bucket: &str, prefix: &str, runtime: Arc<Runtime>) -> io::Result<Self> {
        let mut builder = AmazonS3Builder::from_env()
            .with_bucket_name(bucket)
            .with_http_connector(Connector)
            .with_retry(RetryConfig { retry_timeout: RETRY_WITHIN, ..RetryConfig::default() })
            // Some services, such as Google's, have no `DeleteObjects`.
            .with_disable_bulk_delete(true);
        // A bucket with Object Lock refuses an upload without a checksum.
        if builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_none() {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        if endpoint(&builder).is_some_and(|url| url.to_ascii_lowercase().starts_with("http://")) {
            if env::var_os("AWS_ALLOW_HTTP").is_some_and(|value| !is_true(&value)) {
                return Err(io::Error::other("the endpoint of S3 has no TLS, and AWS_ALLOW_HTTP isn't true"));
            }
            builder = builder.with_allow_http(true);
        }
        let store = builder.build().map_err(with_causes)?;
        Ok(Self { store: Arc::new(store), prefix: Path::parse(prefix).map_err(io::Error::other)?, runtime })
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.clone().join(name)
    }
}

/// Adds the causes to an error's text. A failed request itself says only "error sending request".
fn with_causes(error: impl Into<io::Error>) -> io::Error {
    let error = error.into();
    let mut text = error.to_string();
    let causes = iter::successors(error.source(), |cause| (*cause).source()).map(ToString::to_string);
    for cause in causes.chain(spine_net::explain_tls(&error).map(str::to_owned)) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    io::Error::new(error.kind(), text)
}

/// True for the values that the crate `object_store` reads as true.
fn is_true(value: &OsStr) -> bool {
    ["1", "true", "on", "yes", "y"].iter().any(|word| value.eq_ignore_ascii_case(word))
}

/// URL of a service other than AWS's own.
fn endpoint(builder: &AmazonS3Builder) -> Option<String> {
    let keys = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
    keys.iter().find_map(|key| builder.get_config_value(key))
}

/// Logs the variables that have no effect, and a region that nobody chose.
pub(super) fn warn_of_ignored_settings() {
    for variable in FILE_VARIABLES.into_iter().filter(|variable| env::var_os(variable).is_some()) {
        tracing::warn!(
            "backups ignore {variable} and the files in ~/.aws: set AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY, or give the machine a role"
        );
    }
    let builder = AmazonS3Builder::from_env();
    if endpoint(&builder).is_none() && builder.get_config_value(&AmazonS3ConfigKey::Region).is_none() {
        tracing::warn!("backups look for their bucket in us-east-1: set AWS_REGION");
    }
}

impl BackupStore for Bucket {
    fn files(&self) -> io::Result<Vec<String>> {
        let name = |object: ObjectMeta| object.location.filename().unwrap_or_default().to_owned();
        let listed =
            self.runtime.block_on(self.store.list_with_delimiter(Some(&self.prefix))).map_err(with_causes)?;
        Ok(listed.objects.into_iter().map(name).collect())
    }

    fn write(&self, name: &str, fill: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
        let out = BufWriter::new(self.store.clone(), self.path(name)).with_max_concurrency(PARTS_MAX);
        let mut upload = Upload { out, runtime: &self.runtime };
        let filled = fill(&mut upload);
        self.runtime.block_on(async {
            match filled {
                Ok(()) => upload.out.shutdown().await.map_err(with_causes),
                Err(error) => {
                    // Parts that were sent stay invisible. If the abort fails too, they remain in the bucket
                    // and cost money.
                    let _ = upload.out.abort().await;
                    Err(error)
                }
            }
        })
    }

    fn read(&self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        let found = self.runtime.block_on(self.store.get(&self.path(name))).map_err(with_causes)?;
        Ok(Box::new(Download { bytes: Bytes::new(), rest: found.into_stream(), runtime: &self.runtime }))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.runtime.block_on(self.store.delete(&self.path(name))).map_err(with_causes)
    }
}

/// An object that is being written.
struct Upload<'a> {
    out: BufWriter,
    runtime: &'a Runtime,
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.runtime.block_on(self.out.write(bytes)).map_err(with_causes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An object that is being read.
struct Download<'a> {
    bytes: Bytes,
    rest: BoxStream<'static, object_store::Result<Bytes>>,
    runtime: &'a Runtime,
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.bytes.is_empty() {
            match self.runtime.block_on(self.rest.next()) {
                Some(more) => self.bytes = more.map_err(with_causes)?,
                None => return Ok(0),
            }
        }
        let taken = self.bytes.len().min(buffer.len());
        self.bytes.copy_to_slice(&mut buffer[..taken]);
        Ok(taken)
    }
}
