//! `snapshot usage`: shows what fills a backup, a snapshot or a member's database.

use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use clap::Args;
use etcd_operator_backup::{DiskReserve, Expected, counted, unpack, verify};
use etcd_operator_command::identity::IdentityFlag;
use etcd_operator_command::output::Format;
use etcd_operator_command::usage::show;
use etcd_operator_etcd::usage::Usage;
use tokio::io::AsyncWriteExt as _;

use super::error::SnapshotError;
use super::get::RESERVE_BYTES;
use super::read::{open, with_bar};

/// How files that zstd, gzip and age have written begin.
pub(super) const PACKED: [[u8; 2]; 3] = [[0x28, 0xb5], [0x1f, 0x8b], *b"ag"];
/// A snapshot is a database of whole pages, followed by its SHA-256.
const DIGEST_BYTES: u64 = 32;

#[derive(Args)]
pub(super) struct ShowUsage {
    /// A backup (`.db.zst`), a snapshot (plain or gzipped), or a member's database or data
    /// directory. Its etcd may be running.
    #[arg(value_name = "FILE")]
    path: PathBuf,
    /// Directory in which a compressed file is unpacked. Nothing is left there.
    #[arg(long, env = "TMPDIR", default_value = "/var/tmp", value_name = "DIR")]
    temp_dir: PathBuf,
    #[command(flatten)]
    identity: IdentityFlag,
    #[command(flatten)]
    format: Format,
}

impl ShowUsage {
    pub(super) async fn run(&self) -> Result<(), SnapshotError> {
        let within = ["member/snap/db", "snap/db", "db"].map(|file| self.path.join(file));
        let path = within.iter().find(|file| file.is_file()).unwrap_or(&self.path);
        let mut plain = std::fs::File::open(path).map_err(SnapshotError::file(path))?;
        let mut magic = Vec::new();
        (&plain).take(2).read_to_end(&mut magic).map_err(SnapshotError::file(path))?;
        let (stored, size, manifest) = open(path).await?;
        if PACKED.iter().any(|packed| *packed == *magic) {
            plain = self.unpack(path, stored, size, manifest.map(Expected::from)).await?;
        } else if size % 512 == DIGEST_BYTES {
            let read = with_bar("read", async |progress| {
                verify(counted(stored, size, progress), &mut tokio::io::sink()).await
            });
            read.await.map_err(|source| SnapshotError::Snapshot { path: path.clone(), source })?;
        } else {
            // The pages are then read in random order, which is slow unless they are cached.
            io::copy(&mut (&plain).take(size), &mut io::sink())
                .map_err(SnapshotError::file(path))?;
        }
        let usage = Usage::of_file(format!("/proc/self/fd/{}", plain.as_raw_fd()).as_ref());
        show(
            &usage.map_err(|source| SnapshotError::Database { path: path.clone(), source })?,
            self.format,
        );
        Ok(())
    }

    /// Unpacks into an unnamed file, which disappears however this process ends.
    async fn unpack(
        &self,
        path: &Path,
        stored: tokio::fs::File,
        size: u64,
        expected: Option<Expected>,
    ) -> Result<std::fs::File, SnapshotError> {
        let dir = &self.temp_dir;
        let mut out =
            tokio::fs::File::from(tempfile::tempfile_in(dir).map_err(SnapshotError::file(dir))?);
        let name = path.display().to_string();
        let reserve = DiskReserve { dir: dir.clone(), percent: 0, bytes: RESERVE_BYTES };
        with_bar("read", async |progress| {
            unpack(
                counted(stored, size, progress),
                &name,
                expected,
                &self.identity.keys(),
                &mut out,
                &reserve,
            )
            .await
        })
        .await?;
        out.flush().await.map_err(SnapshotError::file(dir))?;
        Ok(out.into_std().await)
    }
}
