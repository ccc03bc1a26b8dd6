//! A real S3 server on loopback. The benchmark of the replica includes this file too.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use thalweg::config::{BrokerConfig, S3Credentials};

pub(crate) const KEY_ID: &str = "test-key-id";
pub(crate) const SECRET: &str = "test-secret-key";
pub(crate) const BUCKET: &str = "bucket";

pub(crate) struct Minio {
    process: Child,
    pub(crate) address: SocketAddr,
}

/// Returns the settings for a server at `address`. They have an endpoint and credentials, so nothing else is ever contacted.
pub(crate) fn s3_config(address: SocketAddr, prefix: &str) -> BrokerConfig {
    assert!(address.ip().is_loopback());
    let config = BrokerConfig::new()
        .replica_url(format!("s3://{BUCKET}/{prefix}"))
        .replica_s3_endpoint(format!("http://{address}"));
    config.replica_s3_allow_http(true).replica_s3_credentials(|| Ok(S3Credentials::new(KEY_ID, SECRET)))
}

impl Minio {
    /// Starts the program `THALWEG_MINIO`, or else `minio`, with its files in `dir`. Returns `None` if it is not installed.
    pub(crate) fn start(dir: &Path) -> Option<Self> {
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap();
        std::fs::create_dir_all(dir.join("drive").join(BUCKET)).unwrap();
        let mut command = Command::new(std::env::var_os("THALWEG_MINIO").unwrap_or("minio".into()));
        command.args(["server", "--quiet", "--address", &address.to_string()]).arg(dir.join("drive")).env("HOME", dir);
        command.envs([
            ("MINIO_ROOT_USER", KEY_ID),
            ("MINIO_ROOT_PASSWORD", SECRET),
            ("MINIO_UPDATE", "off"),
            ("MINIO_BROWSER", "off"),
        ]);
        let Ok(process) = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn() else {
            println!("skip: no S3 server; install minio-server from conda-forge, and set THALWEG_MINIO");
            return None;
        };
        let mut minio = Minio { process, address };
        let is_ready = || thalweg::replica::Replica::open_with(&s3_config(address, "")).unwrap().points().is_ok();
        for _ in 0..1200 {
            if TcpStream::connect(address).is_ok() && is_ready() {
                return Some(minio);
            }
            assert!(minio.process.try_wait().unwrap().is_none(), "the S3 server has exited");
            std::thread::sleep(Duration::from_millis(100));
        }
        panic!("the S3 server has not started");
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}
