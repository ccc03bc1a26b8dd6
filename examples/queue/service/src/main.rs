//! An axum service with background jobs: `cargo run -p thalweg-service -- data`. Ctrl-C stops it gracefully.

use std::{error::Error, time::Duration};

use axum::extract::{Json, Path, State};
use axum::{Router, http::StatusCode, routing::get, routing::post};
use thalweg::queue::{Delivery, JobId, JobStatus, Priority, QueueConfig};
use thalweg::{Broker, typed::Queue};

#[derive(serde::Serialize, serde::Deserialize)]
enum Work {
    Mail { to: String },
    Export { rows: u32 },
    Cleanup,
}

async fn perform(work: Work, job: &Delivery) -> Result<(), Box<dyn Error>> {
    match work {
        Work::Mail { to } if !to.contains('@') => return Err(format!("{to} is not an address").into()),
        Work::Mail { to } => println!("mail to {to}"),
        Work::Export { rows } => {
            for row in 0..rows {
                job.set_progress(format!("{row} of {rows}"))?;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        Work::Cleanup => println!("cleanup for {}", job.timestamp()),
    }
    Ok(())
}

async fn create(State(jobs): State<Queue<Work>>, Json(work): Json<Work>) -> Result<String, StatusCode> {
    let job = match &work {
        Work::Mail { to } => jobs.job(&work).unique(to).priority(Priority::High),
        _ => jobs.job(&work).unique("export"),
    };
    Ok(job.push().await.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?.id.to_string())
}

async fn show(State(jobs): State<Queue<Work>>, Path(id): Path<JobId>) -> Result<Json<JobStatus>, StatusCode> {
    jobs.status(id).map(Json).map_err(|_| StatusCode::NOT_FOUND)
}

async fn cancel(State(jobs): State<Queue<Work>>, Path(id): Path<JobId>) -> Result<Json<JobStatus>, StatusCode> {
    jobs.cancel_async(id).await.map(Json).map_err(|_| StatusCode::SERVICE_UNAVAILABLE)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let broker = Broker::open(std::env::args().nth(1).ok_or("usage: thalweg-service DIRECTORY")?)?;
    let jobs = broker.queue_with("jobs", QueueConfig::new().max_attempts(2))?.json::<Work>();
    jobs.cron("cleanup", "*/2 * * * * *", "Europe/Berlin", &Work::Cleanup)?; // every two seconds
    let workers = jobs.work_async(32, perform).spawn_with(tokio::spawn);

    #[cfg(unix)] // handles Ctrl-C from now on, also before the server first waits for it
    let mut interrupts = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt())?;
    #[cfg(windows)]
    let mut interrupts = tokio::signal::windows::ctrl_c()?;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    println!("listening on {}", listener.local_addr()?);
    let routes = Router::new().route("/jobs", post(create)).route("/jobs/{id}", get(show).delete(cancel));
    let interrupted = async move { interrupts.recv().await.unwrap_or(()) };
    axum::serve(listener, routes.with_state(jobs.clone())).with_graceful_shutdown(interrupted).await?;

    jobs.close_async(Duration::from_secs(10)).await?; // running jobs get ten seconds to finish
    workers.await?;
    Ok(broker.close()?)
}
