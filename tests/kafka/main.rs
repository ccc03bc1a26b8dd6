//! Compatibility with Apache Kafka.
//!
//! `assignors` and `live` run Kafka itself, and skip if it is not installed. The other tests compare thalweg with recorded
//! output of Kafka. See `README.md` in this folder.

mod cleaned;
mod codecs;
mod compare;
#[path = "../long/random.rs"]
mod random;
#[path = "../../src/search_size.rs"]
mod search_size;

mod assignors;
mod codec_fixtures;
mod group_scenarios;
mod live;
mod log_fixtures;
mod transaction_fixtures;
