//! A web service that responds immediately, does the work in background jobs, and shuts down cleanly on Ctrl-C.
//!
//! ```text
//! cargo run --example background_jobs
//! ```

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use signal_hook::low_level::raise;
use thalweg::Broker;
use thalweg::queue::{Delivery, Queue};

static DONE: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

fn main() -> Result<(), Box<dyn Error>> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        flag::register(signal, Arc::clone(&stop))?;
    }
    let dir = tempfile::tempdir()?; // a real service uses a permanent directory
    let broker = Broker::open(dir.path())?;
    let photos = broker.queue("photos")?;
    let queue = photos.clone();
    let working = thread::spawn(move || queue.work(4, resize));

    let requests = (1..=50).map(|id| (photos.clone(), id));
    let requests: Vec<_> = requests.map(|(photos, id)| thread::spawn(move || upload(&photos, id))).collect();
    for request in requests {
        assert_eq!(request.join().unwrap()?, 202);
    }
    raise(SIGTERM)?; // simulates an operator stopping the service

    while !stop.load(Ordering::Relaxed) {
        thread::sleep(Duration::from_millis(10));
    }
    photos.close(Duration::from_secs(10))?; // finishes running jobs and starts no new ones
    working.join().unwrap()?;
    println!("stopped: {} photos are done, {} wait", DONE.lock()?.len(), photos.len()?);
    broker.close()?;

    let broker = Broker::open(dir.path())?; // the service restarts
    broker.queue("photos")?.work_until_empty(4, resize)?;
    println!("{} photos are done", DONE.lock()?.len());
    assert_eq!(DONE.lock()?.len(), 50);
    Ok(broker.close()?)
}

/// Handles a request on a thread of the web framework. It responds once the job is durable.
fn upload(photos: &Queue, id: u32) -> thalweg::Result<u16> {
    photos.job(format!("photo {id}")).push().wait()?;
    Ok(202) // accepted
}

fn resize(photo: &Delivery) {
    thread::sleep(Duration::from_millis(20));
    DONE.lock().unwrap().insert(photo.text().into_owned());
}
