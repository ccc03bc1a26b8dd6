//! Compares thalweg's async workers with apalis on SQLite.
//!
//! ```text
//! cargo run --release --manifest-path benches/peers/apalis/Cargo.toml
//! ```
//!
//! Several tasks push JSON jobs of 100 bytes for two seconds, and each waits until its push is durable. At the same time,
//! 32 async handlers complete the jobs. A run ends when all jobs are done. Data is written in the current directory.
//!
//! thalweg's workers do not wait for the sync of a completion. apalis therefore runs in two ways, and the faster one counts:
//! with one connection that syncs everything, and with a second connection for the workers that does not sync.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use apalis::prelude::*;
use apalis_sqlite::{Config, SqliteConnectOptions, SqlitePool, SqlitePoolOptions, SqliteStorage};
use sqlx::sqlite::{SqliteJournalMode, SqliteSynchronous};
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const HANDLERS: usize = 32;
const ROUNDS: usize = 5;
const PUSH_TIME: Duration = Duration::from_secs(2);

#[tokio::main]
async fn main() -> Result<()> {
    println!("jobs per second, median of {ROUNDS}");
    println!(
        "{:>7} {:>9} {:>22} {:>23} {:>6}",
        "pushers", "thalweg", "apalis, 1 connection", "apalis, 2 connections", "ratio"
    );
    for pushers in [1, 8, 32, 128] {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            let dir = tempfile::tempdir_in(".")?;
            let ours = run_thalweg(&dir.path().join("thalweg"), pushers).await?;
            let shared = run_apalis(&dir.path().join("shared.db"), pushers, false).await?;
            let separate = run_apalis(&dir.path().join("separate.db"), pushers, true).await?;
            rounds.push([ours, shared, separate, ours / shared.max(separate)]);
        }
        let [ours, shared, separate, ratio] = std::array::from_fn(|column| {
            rounds.sort_by(|a, b| a[column].total_cmp(&b[column]));
            rounds[ROUNDS / 2][column]
        });
        println!("{pushers:>7} {ours:>9.0} {shared:>22.0} {separate:>23.0} {ratio:>6.1}");
    }
    Ok(())
}

/// Runs `pushers` tasks that call `push` with a job, and waits until `done` has counted all jobs. Returns the jobs per second.
async fn measure<F>(
    pushers: usize,
    done: &AtomicU64,
    push: impl Fn(String) -> F + Clone + Send + 'static,
) -> Result<f64>
where
    F: Future<Output = Result<()>> + Send,
{
    let (started, mut tasks) = (Instant::now(), JoinSet::<Result<u64>>::new());
    for push in std::iter::repeat_n(push, pushers) {
        tasks.spawn(async move {
            let mut count = 0;
            while started.elapsed() < PUSH_TIME {
                push("x".repeat(98)).await?;
                count += 1;
            }
            Ok(count)
        });
    }
    let pushed: u64 = tasks.join_all().await.into_iter().sum::<Result<_>>()?;
    while done.load(Relaxed) < pushed {
        if started.elapsed() > 30 * PUSH_TIME {
            return Err(format!("only {} of {pushed} jobs have finished", done.load(Relaxed)).into());
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(pushed as f64 / started.elapsed().as_secs_f64())
}

async fn run_thalweg(path: &Path, pushers: usize) -> Result<f64> {
    let broker = thalweg::Broker::open(path)?;
    let (queue, done) = (broker.queue("jobs")?.json::<String>(), Arc::new(AtomicU64::new(0)));
    let (counter, pushing) = (Arc::clone(&done), queue.clone());
    let workers =
        queue.work_async(HANDLERS, async move |_, _| _ = counter.fetch_add(1, Relaxed)).spawn_with(tokio::spawn);
    let push = move |job| {
        let pushed = pushing.job(&job).push();
        async move { Ok(pushed.await.map(drop)?) }
    };
    let rate = measure(pushers, &done, push).await?;
    queue.close_async(Duration::from_secs(10)).await?;
    workers.await?;
    broker.close()?;
    Ok(rate)
}

/// Opens a pool of one connection. More connections only wait for SQLite's single write lock.
async fn connect(path: &Path, synchronous: SqliteSynchronous) -> Result<SqlitePool> {
    let options = SqliteConnectOptions::new().filename(path).create_if_missing(true).busy_timeout(30 * PUSH_TIME);
    let options = options.journal_mode(SqliteJournalMode::Wal).synchronous(synchronous);
    Ok(SqlitePoolOptions::new().max_connections(1).connect_with(options).await?)
}

async fn run_apalis(path: &Path, pushers: usize, has_worker_connection: bool) -> Result<f64> {
    let pool = connect(path, SqliteSynchronous::Full).await?;
    SqliteStorage::migrations().run(&pool).await?; // `setup` would turn syncs off
    let worker_pool =
        if has_worker_connection { connect(path, SqliteSynchronous::Normal).await? } else { pool.clone() };
    let config = Config::default().queue("jobs").batch_size(16 * HANDLERS);
    let done = Arc::new(AtomicU64::new(0));

    let counter = Arc::clone(&done);
    let handler = move |_: String| {
        counter.fetch_add(1, Relaxed);
        async { Ok::<_, BoxDynError>(()) }
    };
    let backend = SqliteStorage::<String>::new(&worker_pool).with_config(config.clone());
    let backend = backend.poll_with_strategy(Strategy::new().interval(Duration::from_millis(5)));
    let worker = tokio::spawn(WorkerBuilder::new("worker").backend(backend).concurrency(HANDLERS).build(handler).run());

    let pushing = pool.clone();
    let push = move |job| {
        let mut storage = SqliteStorage::<String>::new(&pushing).with_config(config.clone());
        async move { Ok(storage.push(job).await?) }
    };
    let rate = measure(pushers, &done, push).await?;
    worker.abort();
    let _ = worker.await;
    worker_pool.close().await;
    pool.close().await;
    Ok(rate)
}
