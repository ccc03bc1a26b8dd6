//! A broker for the tests of applications that use queues.

use std::ops::Deref;
use std::time::Duration;

use super::world::TempDirectory;
use super::{SimulatedClock, SimulatedDisk};
use crate::broker::{BackgroundMode, Broker};
use crate::config::BrokerConfig;
use crate::error::Result;
use crate::types::Timestamp;

/// A broker in a temporary directory, whose clock a test advances. It dereferences to its [`Broker`].
///
/// No timer runs in the background, so no job changes its status between the calls of the test. Run jobs with
/// [`run_due`](crate::queue::Queue::run_due) or [`run_due_async`](crate::queue::Queue::run_due_async) instead of starting
/// workers. A handler's panic only fails its job, so make your assertions outside the handler.
///
/// The clock starts in 2023, so a job with `due_at(SystemTime::now() + ..)` is years away. Use `delay`, or `due_at(broker.now() + millis)`.
///
/// ```
/// use std::time::Duration;
/// use thalweg::simulation::TestBroker;
///
/// # fn main() -> thalweg::Result<()> {
/// let broker = TestBroker::open()?;
/// let mails = broker.queue("mails")?;
/// mails.job("reminder").delay(Duration::from_secs(86_400)).push().wait()?;
/// assert_eq!(mails.scheduled_jobs(10)?[0].value, b"reminder");
/// assert_eq!(mails.run_due(|_| ())?, 0);
///
/// broker.advance(Duration::from_secs(86_400));
/// assert_eq!(mails.run_due(|_| Err::<(), _>("the server is busy"))?, 1);
/// broker.advance(Duration::from_secs(2)); // past the backoff
/// let mut attempts = Vec::new();
/// mails.run_due(|job| attempts.push(job.delivery_count()))?;
/// assert_eq!(attempts, [2]);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct TestBroker {
    broker: Broker,
    clock: SimulatedClock,
    /// Declared last, so that the directory is deleted after the broker is closed.
    _directory: TempDirectory,
}

impl TestBroker {
    /// Opens a broker in a new temporary directory. Its clock starts at 2023-11-14 22:13:20 UTC, a Tuesday.
    ///
    /// # Errors
    ///
    /// The same as for [`Broker::open`].
    pub fn open() -> Result<Self> {
        let (directory, disk) = (TempDirectory::new(), SimulatedDisk::new());
        let broker =
            disk.open_broker_in_mode(directory.path(), BrokerConfig::new(), BackgroundMode::FlushThreadOnly)?;
        Ok(TestBroker { broker, clock: disk.clock().clone(), _directory: directory })
    }

    /// Returns the time of the broker's clock, in milliseconds since the Unix epoch. Each call of the broker advances it by
    /// a fraction of a millisecond, or a few milliseconds at most.
    pub fn now(&self) -> Timestamp {
        self.clock.timestamp()
    }

    /// Advances the clock without sleeping. Scheduled jobs, retries and recurring jobs that are due by then become waiting.
    ///
    /// The clock moves in one step, as after a suspension. If that passes several occurrences of a recurring job, its policy
    /// for missed runs applies. To get each occurrence, advance by one period at a time.
    pub fn advance(&self, time: Duration) {
        self.clock.advance(time);
        self.broker.engine().run_due_background_tasks();
    }
}

impl Deref for TestBroker {
    type Target = Broker;

    fn deref(&self) -> &Broker {
        &self.broker
    }
}
