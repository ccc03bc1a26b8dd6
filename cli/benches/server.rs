//! Compares the server with Apache Kafka: startup time, memory, and throughput per CPU second under Kafka's own
//! performance tools. Linux only; see `tests/kafka/README.md` for what the comparison needs.
//!
//! `cargo bench --manifest-path cli/Cargo.toml --bench server`, with `-- alone` to leave Kafka's broker out, or
//! `-- partitions` to measure only a consumer of many partitions.

#![expect(clippy::unwrap_used, reason = "a panic is how a benchmark fails")]

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The record size and record count of each workload.
const LOADS: [(usize, usize); 2] = [(100, 5_000_000), (1000, 1_000_000)];

/// Number of measured rounds after the first, which warms up Kafka's JIT compiler.
const ROUNDS: usize = 3;

/// The JVM options of Kafka's own start script.
const KAFKA_JVM_OPTIONS: &str =
    "-Xms1G -Xmx1G -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35";

/// With `--temporary`, the server acknowledges records once they are in the page cache, as Kafka does by default.
const SERVE: &str = "serve --temporary --listen 127.0.0.1:0 --log-level warn -X max.connections=10000";

fn main() {
    if std::env::args().any(|argument| argument == "partitions") {
        for durability in ["os", "fsync"] {
            [30, 3000, 30_000].into_iter().for_each(|partitions| mostly_idle_partitions(partitions, durability));
        }
        return;
    }
    let ready = median((0..21).map(|_| {
        timed(|| thalweg::testing::server().inspect(|it| drop(connect_and_handshake(&it.bootstrap_servers()))).unwrap())
    }));
    println!("testing::server() to its first response: {ready:.1} ms");
    println!("thalweg serve to its first response: {:.1} ms", median((0..21).map(|_| timed(Thalweg::start))));
    idle_connections();
    if !script("fetch.sh", "").stdout(Stdio::null()).status().unwrap().success() {
        return;
    }
    for (size, count) in LOADS {
        let copy = median((0..ROUNDS).map(|_| bare_copy(size * count)));
        println!(
            "\n{count} records of {size} bytes; a bare loop from a socket to a file: {copy:.0} MB a processor second"
        );
        load("thalweg", &Thalweg::start().1, size, count);
        if std::env::args().all(|argument| argument != "alone") {
            load("Kafka", &Kafka::start().1, size, count);
        }
    }
}

fn idle_connections() {
    rlimit::increase_nofile_limit(u64::MAX).unwrap();
    let server = Thalweg::start();
    let before = server.1.megabytes("VmRSS");
    let connections: Vec<_> = (0..5000).map(|_| connect_and_handshake(&server.1.address)).collect();
    println!("{} idle connections: {:.1} MB more", connections.len(), server.1.megabytes("VmRSS") - before);
}

/// Measures the server's CPU time while Kafka's Java consumer follows all partitions of three topics, of which one
/// receives 50 records per second with distinct keys.
fn mostly_idle_partitions(partitions: usize, durability: &str) {
    const MEASURED_RECORDS: usize = 500;
    let dir = tempfile::tempdir().unwrap();
    let command = |arguments: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_thalweg"));
        command.arg("-d").arg(dir.path()).args(arguments.split(' ')).stderr(Stdio::null());
        command
    };
    for topic in 0..3 {
        let create = format!("topics create t{topic} --partitions {} -c durability={durability}", partitions / 3);
        assert!(command(&create).output().unwrap().status.success());
    }
    let server = Thalweg::spawn(command("serve --listen 127.0.0.1:0"));
    let mut producer = command("produce t0 -k : --rate 50").stdin(Stdio::piped()).spawn().unwrap();
    let mut input = producer.stdin.take().unwrap();
    let (address, total) = (&server.1.address, 2 * MEASURED_RECORDS + 1);
    let consumer = format!("org.apache.kafka.tools.consumer.ConsoleConsumer --bootstrap-server {address} --include t.");
    let consumer = format!("{consumer} --from-beginning --max-messages {total} --timeout-ms 120000");
    let mut consumer = script("run.sh", &consumer).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut received = BufReader::new(consumer.stdout.take().unwrap()).lines();
    let mut pass_records = |keys: std::ops::Range<usize>| {
        let (before, started) = (server.1.seconds(), Instant::now());
        keys.clone().for_each(|key| writeln!(input, "{key}:value").unwrap());
        assert_eq!(received.by_ref().take(keys.len()).count(), keys.len(), "the consumer has stopped");
        100.0 * (server.1.seconds() - before) / started.elapsed().as_secs_f64()
    };
    pass_records(0..1);
    // The first record of a partition creates its files. The second round has the same keys, and so creates none.
    let [first, later] = [(); 2].map(|()| pass_records(0..MEASURED_RECORDS));
    println!("{durability}, {partitions} partitions: {first:.1} % of a core for first records, {later:.1} % later");
    drop(input);
    assert!(producer.wait().unwrap().success() && consumer.wait().unwrap().success());
}

fn load(name: &str, server: &ServerProcess, size: usize, count: usize) {
    println!("{name}: started with {:.2} processor seconds and {:.0} MB", server.seconds(), server.megabytes("VmRSS"));
    let rounds: Vec<_> = (0..=ROUNDS)
        .map(|round| {
            let common = format!("--bootstrap-server {} --topic round-{round} --num-records {count}", server.address);
            [
                format!("ProducerPerformance {common} --record-size {size} --throughput -1"),
                format!("ConsumerPerformance {common}"),
            ]
            .map(|tool| {
                let before = server.seconds();
                let output = script("run.sh", &format!("org.apache.kafka.tools.{tool}")).output().unwrap();
                assert!(String::from_utf8_lossy(&output.stdout).contains(&count.to_string()), "{output:?}");
                (size * count) as f64 / 1e6 / (server.seconds() - before)
            })
        })
        .collect();
    for (at, work) in ["produce", "consume"].iter().enumerate() {
        let later = median(rounds[1..].iter().map(|round| round[at]));
        println!("  {work}: {:.0} MB a processor second in the first round, {later:.0} later", rounds[0][at]);
    }
    println!(
        "  memory then: {:.0} MB, and {:.0} MB of mapped files",
        server.megabytes("RssAnon"),
        server.megabytes("RssFile")
    );
}

/// Measures the OS baseline in MB per CPU second: default-sized batches are read from a socket, written to a file and
/// acknowledged, with five in flight.
fn bare_copy(bytes: usize) -> f64 {
    const BATCH: usize = 16 << 10;
    let (listener, mut file) = (TcpListener::bind("127.0.0.1:0").unwrap(), tempfile::tempfile().unwrap());
    let (mut client, mut server) =
        (TcpStream::connect(listener.local_addr().unwrap()).unwrap(), listener.accept().unwrap().0);
    [&client, &server].iter().for_each(|stream| stream.set_nodelay(true).unwrap());
    let (mut batch, before) = ([1; BATCH], cpu_seconds("thread-self"));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for sent in 0..bytes / BATCH {
                client
                    .read_exact(&mut [0][..usize::from(5 <= sent)])
                    .and_then(|()| client.write_all(&[1; BATCH]))
                    .unwrap();
            }
        });
        for _ in 0..bytes / BATCH {
            server
                .read_exact(&mut batch)
                .and_then(|()| file.write_all(&batch))
                .and_then(|()| server.write_all(&[0]))
                .unwrap();
        }
    });
    bytes as f64 / 1e6 / (cpu_seconds("thread-self") - before)
}

/// A running server process.
struct ServerProcess {
    id: String,
    address: String,
}

impl ServerProcess {
    fn seconds(&self) -> f64 {
        cpu_seconds(&self.id)
    }

    fn megabytes(&self, key: &str) -> f64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.id)).unwrap();
        let line = status.lines().find(|line| line.starts_with(key)).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<f64>().unwrap() * 1024.0 / 1e6
    }
}

/// Returns the user and system CPU time of a process or thread, with a resolution of 10 ms.
fn cpu_seconds(id: &str) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{id}/stat")).unwrap();
    stat.rsplit(") ")
        .next()
        .unwrap()
        .split(' ')
        .skip(11)
        .take(2)
        .map(|ticks| ticks.parse::<f64>().unwrap() / 100.0)
        .sum()
}

struct Thalweg(Child, ServerProcess);

impl Thalweg {
    fn start() -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_thalweg"));
        command.args(SERVE.split(' '));
        Thalweg::spawn(command)
    }

    fn spawn(mut command: Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let line = BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let process = ServerProcess { id: child.id().to_string(), address: line.replace("listening on ", "") };
        connect_and_handshake(&process.address);
        Thalweg(child, process)
    }
}

impl Drop for Thalweg {
    fn drop(&mut self) {
        let _ = Command::new("kill").arg(&self.1.id).status().and_then(|_| self.0.wait()); // SIGTERM lets it delete its directory
    }
}

struct Kafka(tempfile::TempDir, ServerProcess);

impl Kafka {
    fn start() -> Self {
        let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
        let (dir, port) =
            (tempfile::tempdir().unwrap(), (19_000..20_000).find(|port| is_free(*port) && is_free(port + 1)).unwrap());
        let mut start = script("broker.sh", "start");
        start.arg(dir.path()).args([
            &port.to_string(),
            "auto.create.topics.enable=true",
            "offsets.topic.num.partitions=1",
        ]);
        assert!(start.output().unwrap().status.success());
        let parent = fs::read_to_string(dir.path().join("broker.pid")).unwrap();
        let id = Command::new("pgrep").args(["-P", parent.trim()]).output().unwrap().stdout;
        Kafka(
            dir,
            ServerProcess {
                id: String::from_utf8(id).unwrap().trim().to_owned(),
                address: format!("127.0.0.1:{port}"),
            },
        )
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        let _ = script("broker.sh", "stop").arg(self.0.path()).status(); // it also exits by itself after a timeout
    }
}

fn script(name: &str, arguments: &str) -> Command {
    let mut command = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/kafka").join(name));
    command.args(arguments.split_whitespace()).env("THALWEG_KAFKA_JVM", KAFKA_JVM_OPTIONS);
    command
}

/// Connects and waits for the response to an `ApiVersions` request.
fn connect_and_handshake(address: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    stream.write_all(&[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0xff, 0xff]).unwrap();
    assert_ne!(stream.read(&mut [0; 4096]).unwrap(), 0);
    stream
}

/// Returns the milliseconds that `make` takes, excluding the drop of its result.
fn timed<T>(make: impl FnOnce() -> T) -> f64 {
    let (begin, _made) = (Instant::now(), make());
    begin.elapsed().as_secs_f64() * 1e3
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
