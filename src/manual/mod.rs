//! The manual, with one page for each question.
//!
//! # First steps
//!
//! | page | question |
//! |---|---|
//! | [Concepts](self::concepts) | What are topics, partitions, segments and groups? [Which call do I want?](self::concepts#which-call-do-i-want) |
//! | [Producing](self::producer) | How do I send records? |
//! | [Consuming](self::consumer) | How do I read records? |
//! | [Delivery guarantees](self::delivery) | How do I commit, and what is delivered twice? |
//! | [Alternatives](self::alternatives) | When is SQLite, LMDB, Redis or Kafka the better choice? |
//!
//! # Building an application
//!
//! | page | question |
//! |---|---|
//! | [Consumer groups](self::groups) | How do consumers share partitions? |
//! | [Transactions](self::transactions) | How do I process each record exactly once? |
//! | [Job queues](self::queue) | How do I run jobs with retries? |
//! | [Controlling jobs](self::jobs) | How do I track, cancel, deduplicate, repeat and throttle jobs? |
//! | [Scheduled records](self::schedule) | How do I send a record for later delivery? |
//! | [Reading by offset](self::fetch) | How do I read without a group? |
//! | [Avro schemas](self::avro) | What happens when the type of my records changes? |
//!
//! # Running it
//!
//! | page | question |
//! |---|---|
//! | [Durability](self::durability) | What survives which failure? |
//! | [Retention and compaction](self::retention) | When are records deleted? |
//! | [Compaction in detail](self::compaction) | When does compaction run, and what does it cost? |
//! | [Operations](self::operations) | How do I back up and repair? What if the disk is full? |
//! | [Continuous backup](self::replica) | How do I survive the loss of the machine? |
//! | [Other processes](self::processes) | How do scripts, workers and operators use a running application? |
//! | [Metrics](self::metrics) | What should I monitor? |
//! | [The `thalweg` command](self::command) | How do I inspect a directory from a shell? |
//! | [The web pages](self::ui) | How do I watch queues and retry jobs in a browser? |
//! | [Upgrades](self::upgrades) | What stays compatible? |
//! | [Systems](self::systems) | What is different on macOS and Windows? |
//!
//! # Working with Kafka
//!
//! | page | question |
//! |---|---|
//! | [The server](self::server) | How do Kafka's clients connect? |
//! | [Kafka clusters](self::cluster) | How do I run my program on a cluster, or mirror topics to one? |
//! | [Moving from and to Kafka](self::kafka) | How do I move a directory? |
//!
//! # Reference
//!
//! | page | question |
//! |---|---|
//! | [Settings](self::settings) | Which settings exist, and what are their defaults? |
//! | [Performance](self::speed) | How fast is it, and where are other engines faster? |
//! | [File format](self::file_format) | What is in a data directory? |
//! | [Promises](self::promises) | What is guaranteed, and which tests check it? |

// Pages are read on a code host and in rustdoc, so they link by label: [`Broker::open`], or [text][groups#listeners]. The foot of
// a page defines its labels for the code host, as relative paths. `links.txt` defines them for rustdoc. It comes first here,
// and the first definition of a label wins. `tests/repository/manual.rs` checks both.
macro_rules! pages {
    ($($(#[$summary:meta])* $page:ident,)*) => {$(
        $(#[$summary])*
        ///
        #[doc = include_str!("links.txt")]
        ///
        #[doc = include_str!(concat!(stringify!($page), ".md"))]
        pub mod $page {}
    )*};
}

pages! {
    /// When to use thalweg, and when SQLite, LMDB, Redis or Kafka.
    alternatives,
    /// What happens when the Avro schema of your records changes.
    avro,
    /// How to run a program on a Kafka cluster, or mirror topics to one.
    cluster,
    /// How to inspect and change a directory from a shell.
    command,
    /// When compaction runs, what it costs, and how it can fail.
    compaction,
    /// Topics, partitions, segments, offsets and groups, and which call to use for sending and reading.
    concepts,
    /// How to subscribe, poll, seek and stop.
    consumer,
    /// The four ways to commit, and what each delivers twice.
    delivery,
    /// What survives which failure, and what an application sees.
    durability,
    /// How to survive the loss of the machine.
    replica,
    /// How to read by offset, without a group.
    fetch,
    /// The files in a data directory, and their layout.
    file_format,
    /// How consumers share partitions.
    groups,
    /// How to track, cancel, deduplicate, repeat and throttle jobs.
    jobs,
    /// How to move a directory from Apache Kafka, or to it.
    kafka,
    /// What to monitor, and how to export metrics to Prometheus.
    metrics,
    /// How to back up, limit, repair and upgrade a directory.
    operations,
    /// How scripts, workers and operators use a running application.
    processes,
    /// How to send records, and what happens until they are acknowledged.
    producer,
    /// The guarantees, their tests, and the reason for every sync.
    promises,
    /// How to run jobs, with retries and dead letters.
    queue,
    /// When records are deleted.
    retention,
    /// How to send a record for later delivery.
    schedule,
    /// How Kafka's clients connect.
    server,
    /// All keys, with their defaults and ranges.
    settings,
    /// How fast thalweg is, and where other engines are faster.
    speed,
    /// What is different on macOS and Windows.
    systems,
    /// How to write to several partitions and commit offsets atomically.
    transactions,
    /// How to watch queues, topics and groups in a browser, and retry jobs there.
    ui,
    /// What stays compatible in newer versions.
    upgrades,
}
