//! Backups in a bucket of S3 or a compatible service.

use std::{
    io::{self, Read, Write},
    sync::Arc,
};

use bytes::{Buf, Bytes};
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use object_store::{
    ObjectMeta, ObjectStore, ObjectStoreExt,
    aws::{AmazonS3, AmazonS3Builder},
    buffered::BufWriter,
    path::Path,
};
use tokio::{io::AsyncWriteExt, runtime::Runtime};

use super::BackupStore;

/// Parts of an upload that are sent at the same time. Each has 10 MiB.
const PARTS_MAX: usize = 2;

/// The objects below a prefix of a bucket.
pub(super) struct Bucket {
    store: Arc<AmazonS3>,
    prefix: Path,
    runtime: Arc<Runtime>,
}

impl Bucket {
    /// Opens a bucket. Credentials, region and endpoint come from the usual environment variables, such as
    /// `AWS_ACCESS_KEY_ID`.
    pub(super) fn open(bucket: &str, prefix: &str, runtime: Arc<Runtime>) -> io::Result<Self> {
        // This fails if the process has a provider already, which works as well.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let store = AmazonS3Builder::from_env().with_bucket_name(bucket).build()?;
        Ok(Self { store: Arc::new(store), prefix: Path::parse(prefix).map_err(io::Error::other)?, runtime })
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.clone().join(name)
    }
}

impl BackupStore for Bucket {
    fn files(&self) -> io::Result<Vec<String>> {
        let name = |object: ObjectMeta| object.location.filename().unwrap_or_default().to_owned();
        let listed = self.store.list(Some(&self.prefix)).map_ok(name);
        Ok(self.runtime.block_on(listed.try_collect())?)
    }

    fn write(&self, name: &str, fill: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
        let out = BufWriter::new(self.store.clone(), self.path(name)).with_max_concurrency(PARTS_MAX);
        let mut upload = Upload { out, runtime: &self.runtime };
        let filled = fill(&mut upload);
        self.runtime.block_on(async {
            match filled {
                Ok(()) => upload.out.shutdown().await,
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
        let found = self.runtime.block_on(self.store.get(&self.path(name)))?;
        Ok(Box::new(Download { bytes: Bytes::new(), rest: found.into_stream(), runtime: &self.runtime }))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        Ok(self.runtime.block_on(self.store.delete(&self.path(name)))?)
    }
}

/// An object that is being written.
struct Upload<'a> {
    out: BufWriter,
    runtime: &'a Runtime,
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.runtime.block_on(self.out.write(bytes))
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
                Some(more) => self.bytes = more?,
                None => return Ok(0),
            }
        }
        let taken = self.bytes.len().min(buffer.len());
        self.bytes.copy_to_slice(&mut buffer[..taken]);
        Ok(taken)
    }
}
