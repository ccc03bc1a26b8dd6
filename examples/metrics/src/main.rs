//! Exports a broker's metrics at an HTTP endpoint for Prometheus:
//!
//! ```text
//! cargo run --manifest-path examples/metrics/Cargo.toml
//! curl http://127.0.0.1:9464/metrics
//! ```
//!
//! With `--once`, it scrapes its own endpoint, prints the response and exits.

use std::error::Error;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusBuilder;
use thalweg::{Broker, BrokerConfig, ProducerConfig, ProducerRecord, TopicConfig};

fn main() -> Result<(), Box<dyn Error>> {
    let once = std::env::args().any(|argument| argument == "--once");
    let port = if once { free_port()? } else { 9464 };
    PrometheusBuilder::new().with_http_listener((Ipv4Addr::LOCALHOST, port)).install()?;

    let dir = tempfile::tempdir()?;
    let interval = Duration::from_secs(if once { 1 } else { 5 });
    let broker = Broker::open_with(dir.path(), BrokerConfig::new().metrics_interval(interval))?;
    broker.create_topic("orders", 4, TopicConfig::new())?;
    let producer = broker.producer(ProducerConfig::new())?;
    println!("http://127.0.0.1:{port}/metrics");
    for number in 0.. {
        producer.send(ProducerRecord::new("orders", &format!("order {number}")))?.wait()?;
        std::thread::sleep(Duration::from_millis(100));
        if once {
            // The topic appears when the broker next publishes its metrics.
            let text = get(port)?;
            if text.contains(r#"messagesin_total{topic="orders"}"#) || number == 600 {
                print!("{text}");
                break;
            }
        }
    }
    drop(producer);
    Ok(broker.close()?)
}

fn free_port() -> std::io::Result<u16> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port())
}

fn get(port: u16) -> std::io::Result<String> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}
