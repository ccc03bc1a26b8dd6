//! The web pages of `thalweg ui`.
//!
//! - [`guard`] admits a request, and [`http`] passes it to a page or an action on a blocking thread.
//! - [`directory`] reads the data directory. Only an action opens it for writing.
//! - [`pages`] render HTML from the parts in [`view`]. The templates escape all text.
//!
//! Every page works without JavaScript. The script only reloads a page in place, and helps with selections and keys.
//!
//! # Behaviour at the limits
//!
//! Discarding, cancelling and retrying all dead letters ask for a confirmation. A reset of one topic covers all its partitions.
//! It applies exactly the offsets of its preview, and fails if the group has committed since or has members. `--read-only` removes all actions.
//!
//! After the application starts or stops, a page waits up to `--max-wait` (3 s) for the directory to be read again. Then it answers
//! with status 503, and reloads itself.
//!
//! While the application runs, the pages ask it through its socket. Otherwise they read the files, without the lock and
//! without writing, so the application can start at any time. In that state no job is running, groups have no members, and recovery
//! has not run yet. An application whose socket is turned off counts as not running.
//!
//! An action on a closed directory opens it for that moment, as a command does. If a retry of dead letters is interrupted, repeating it
//! can put some jobs back twice.
//!
//! - A page shows the first 64 KiB of a text and the first 4 KiB of binary data, with a link to download all of it.
//! - A queue does not keep the jobs that are done or cancelled, so they are not listed. Their own pages still show their status.
//! - A search reads for 40 ms, or longer if it has read very little, and then offers to continue. It is case-sensitive, reads one
//!   partition after another, and skips aborted and open transactions.
//! - The newest records and live following cover 32 partitions, or the one that you enter. With a filter, following examines the newest
//!   2,000 offsets of each.
//! - The 500 largest queues, groups and topics each have a chart.
//! - Totals of a large directory can be several seconds old, because reading them takes at most a twentieth of the time.
//! - Reading a closed directory takes about 1 ms per partition, at the start and after each change. Pages say so meanwhile. At the start
//!   they appear after a third of `--max-wait`, and the figures follow.
//! - A running application counts a queue's scheduled jobs once they have been listed, and up to 100,000. For jobs from `push_after`,
//!   that first listing reads the whole queue, and its workers and pushes wait for it.
//! - Retrying or discarding all dead letters does not apply to those that arrive after the question.
//! - If a queue's dead-letter topic is shared, or is not `dlq.<queue>`, counting its letters reads them all.
//!
//! The pages, the command and the metrics show the same figures. A backlog includes the scheduled jobs that are overdue. In a partition
//! where a group has not committed yet, all records count as its lag.

mod actions;
mod directory;
mod guard;
mod http;
mod pages;
mod public_url;
mod reasons;
mod recent;
mod urls;
mod view;

use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::routing::get;
use axum::{Router, middleware};
use maud::Html;

use self::directory::Directory;
pub(crate) use self::guard::Access;
use self::http::{action, asset, page};
use self::pages::{group, job, overview, queue, record, reset, topic};
pub(crate) use self::public_url::PublicUrl;
use self::recent::Recent;
use crate::failure::Result;
use crate::stop::StopSignal;

/// The number of requests that are handled at a time. It bounds the memory for pages.
const REQUEST_THREADS: usize = 8;

const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The state that all requests share.
pub(crate) struct Dashboard {
    directory: Arc<Directory>,
    access: Access,
    is_read_only: bool,
    /// The reports of actions. A URL names a report instead of containing it, so that a link cannot forge one.
    reports: Recent<Html>,
    /// The offsets that previews have shown. A reset applies exactly those.
    reset_plans: Recent<reset::Plan>,
}

impl Dashboard {
    /// Reads the directory for the first time.
    pub(crate) fn open(path: &Path, access: Access, is_read_only: bool, max_wait: Duration) -> Result<Self> {
        urls::set_prefix(access.prefix());
        Ok(Dashboard {
            directory: Directory::open(path, max_wait)?,
            access,
            is_read_only,
            reports: Recent::new(64),
            reset_plans: Recent::new(16),
        })
    }

    /// Serves the pages until `stop` is requested, and then waits for the actions in progress.
    pub(crate) fn serve(self, listener: TcpListener, stop: &StopSignal) -> io::Result<()> {
        let (directory, sampled) = (Arc::clone(&self.directory), Arc::clone(&self.directory));
        std::thread::Builder::new().name("sampler".to_owned()).spawn(move || sampled.sample_forever())?;
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(REQUEST_THREADS).build()?;
        listener.set_nonblocking(true)?;
        let served = runtime.block_on(async {
            let server = axum::serve(tokio::net::TcpListener::from_std(listener)?, self.into_router());
            let server = tokio::spawn(server.into_future());
            while !stop.is_requested() && !server.is_finished() {
                tokio::time::sleep(STOP_CHECK_INTERVAL).await;
            }
            Ok(())
        });
        if directory.is_application_stuck() {
            runtime.shutdown_background(); // the requests in progress would not end
        }
        served
    }

    fn into_router(self) -> Router {
        let dashboard = Arc::new(self);
        let pages = Router::new()
            .route("/", page(overview::show))
            .route("/queues", page(overview::list_queues))
            .route("/queues/{queue}", page(queue::show).merge(action(actions::change_queue)))
            .route("/queues/{queue}/jobs/{job}", page(job::show))
            .route("/queues/{queue}/dead/{letter}", page(job::show_dead_letter))
            .route("/topics", page(overview::list_topics))
            .route("/topics/{topic}", page(topic::show))
            .route("/topics/{topic}/{partition}/{offset}", page(record::show))
            .route("/groups", page(overview::list_groups))
            .route("/groups/{group}", page(group::show))
            .route("/groups/{group}/reset", page(reset::preview).merge(action(reset::apply)))
            .route("/assets/app.css", get(async || asset("text/css; charset=utf-8", include_str!("assets/app.css"))))
            .route(
                "/assets/app.js",
                get(async || asset("text/javascript; charset=utf-8", include_str!("assets/app.js"))),
            )
            .route("/assets/icon.svg", get(async || asset("image/svg+xml", include_str!("assets/icon.svg"))))
            .fallback(page(http::not_found))
            .with_state(Arc::clone(&dashboard));
        // The guard must run before the routing, because it removes the public URL's prefix.
        Router::new().fallback_service(pages).layer(middleware::from_fn_with_state(dashboard, guard::admit))
    }
}
