//! A server that speaks the Kafka protocol. Requires the feature `server`.
//!
//! A [`Server`] lets Kafka clients connect to a broker that is open in this process. They share its topics and groups
//! with local producers and consumers. The [manual](crate::manual::server) covers authentication, authorization and the
//! differences from Kafka.
//!
//! # Repeated requests and restarts
//!
//! Offset commits, topic changes and group membership are written to disk before the response. Remote members keep their partitions
//! across a restart of the server. A member that does not return is removed after its session timeout, counted from the restart. Until a
//! server is bound, such members do not block changes to their group: `thalweg groups reset-offsets` and `thalweg groups delete` on a
//! closed directory remove them, and so do the broker's methods for these changes.
//!
//! A client may repeat a request whose response was lost, with the same effect as in Kafka. An idempotent producer's batch gets its
//! original offset, an epoch bump gets the same epoch, and a commit or abort succeeds again. A repeated creation or deletion reports
//! that the topic already exists or is unknown.
//!
//! A share group member that leaves with a heartbeat keeps its acquired records, so that it can still acknowledge them. They are
//! released when its share session or its connection closes, or when their locks expire. A member that opens a new share session
//! while the old one is still open keeps its records too. A repeated `ShareFetch` or `ShareAcknowledge` within a session gets
//! `INVALID_SHARE_SESSION_EPOCH` and has no effect. In a queue, a release counts as a failure, so the job waits for its backoff.
//!
//! For transactional librdkafka producers, set `metadata.recovery.strategy=none`. Otherwise, after a server restart, version 2.16 can
//! block in `send_offsets_to_transaction` waiting for a connection that it has already dropped.
//!
//! # Credentials and certificates
//!
//! Both versions of `SaslHandshake` work. After version 0, a wrong password closes the connection without an error code.
//!
//! The credentials file contains salted hashes. The server rejects it if any user other than its owner can read it. The private key may
//! also be readable by its group. On Windows, neither is checked. Certificates must be X.509 version 3.
//!
//! Changes to certificates, users and rules take effect within three seconds, even for requests that are already waiting. The server
//! closes the connections of a user who was removed or has a new password, and those whose certificate is no longer signed by a trusted
//! authority. If a changed file is invalid, the server logs an error and keeps using the previous content.
//!
//! TLS uses `rustls`, with `ring` unless the application has installed another `CryptoProvider`. Revocation lists are not supported:
//! add a deny rule for the principal of a compromised certificate.
//!
//! # ACL rules
//!
//! - A `*` at the end of a name matches any suffix.
//! - Names are not regular expressions. `app.*` matches only names that start with `app.`, and the server logs a warning for it.
//! - A name in double quotes is literal, such as `"Acme, Inc"` or `"*.edge.example.org"`. `"my app"*` matches that text with any suffix.
//!
//! `read`, `write`, `delete` and `alter` imply `describe`. `--log-level debug` logs each denied request.
//!
//! `DescribeAcls`, which `kafka-acls.sh --list` and MirrorMaker 2 send, lists the rules. A prefix of principals has no equivalent in
//! Kafka, and is listed with its `*`. Without an ACL file the response is `SECURITY_DISABLED`.
//!
//! # Limits
//!
//! A request that exceeds a limit gets a Kafka error code. The server closes the connection after a malformed request, and for the limits
//! on connections and time. It logs at most one such reason per second, or all of them with `--log-level debug`.
//!
//! | resource | limit | setting |
//! |---|---|---|
//! | connections | 1,024, and at most a third of the process's file descriptor limit | `max.connections` |
//! | connections per non-loopback address | 256 | `max.connections.per.ip` |
//! | new connections per non-loopback address | 100 per second | `max.connection.creation.rate` |
//! | time to authenticate | 10 s | `authentication.timeout.ms` |
//! | time to send the rest of a request, or to read a response | 60 s | `socket.transfer.timeout.ms` |
//! | idle time | 10 minutes | `connections.max.idle.ms` |
//! | size of a request, and so of one connection's buffer | 17 MiB for `Produce`, or more as described below; 4 MiB for other requests; 64 KiB before authentication | `socket.request.max.bytes` |
//! | memory for all requests, beyond 128 KiB per active connection | 256 MiB plus one request | `queued.max.request.bytes` |
//! | memory for all unsent responses, not counting memory-mapped records | 256 MiB | `queued.max.request.bytes` |
//! | size of one decompressed batch | 256 MiB | `queued.max.request.bytes` |
//! | requests that decompress at the same time | one per network thread | `num.network.threads` |
//! | memory for records that share groups have read but not yet delivered | 128 MiB | half of `queued.max.request.bytes` |
//! | memory for the members of all consumer groups | 128 MiB | half of `queued.max.request.bytes` |
//! | memory for fetch sessions, about 500 bytes per partition | 128 MiB | half of `queued.max.request.bytes` |
//! | partitions that a consumer fetches, lists or commits in one request | 100,000 | |
//! | topics, partitions or groups in any other request, including `Produce` and `ShareFetch` | 10,000 | |
//! | size of a consumer group | 1,000 members with 1 MiB of metadata each | |
//!
//! While `socket.request.max.bytes` has its default, a `Produce` request may be 1 MiB larger than the largest `max.message.bytes` of any
//! topic, up to `queued.max.request.bytes`. Any other value is a fixed limit. A batch that decompresses beyond its limit gets
//! `INVALID_RECORD`.
//!
//! A request with too many bytes or items has no effect, and gets `INVALID_REQUEST`, or `MESSAGE_TOO_LARGE` for an oversized `Produce`.
//! The connection is closed instead in these cases:
//!
//! - The request is larger than 1 GiB, precedes authentication, is a SASL request, or is a `Produce` with `acks=0`.
//! - The response would have to list more than about 500,000 items, or fewer with long names.
//!
//! The limit on concurrent decompression covers produced batches, lookups by time, share fetches, and joining a share group that starts
//! `by_duration` or is ordered by key. Compaction and the writing of dead letters decompress on the broker's own threads.
//!
//! While the request memory is exhausted, the server closes any connection whose large request receives less than 16 KiB in 3 s.
//! The time that a request waits for memory does not count toward `socket.transfer.timeout.ms`.
//!
//! Responses that list or describe groups, offsets, producers or transactions can be as large as that state, so the server builds at
//! most two large responses at a time.
//!
//! # What clients may create
//!
//! | resource | limit | setting | counts until |
//! |---|---|---|---|
//! | topics | 100,000 | `max.topics` | it is deleted |
//! | partitions of all topics | 200,000 | `max.partitions` | its topic is deleted |
//! | consumer groups and share groups | 100,000 | `max.groups` | it is deleted or expires |
//! | transactional ids | 1,000,000 | `max.transactional.ids` | `transactional.id.expiration.ms` has passed |
//! | producer ids, once for each partition that they write to | 1,000,000 | `max.producer.ids` | `producer.id.expiration.ms` has passed |
//! | committed offsets | 1 GiB, and an eighth of `store.max.bytes` | `max.committed.offset.bytes` | they are deleted or expire |
//!
//! A request that would exceed one of these gets `POLICY_VIOLATION`. The server's log names the setting, and so does the
//! response if it has a field for a message. Existing resources keep working. Internal topics do not count. Resources that the embedding
//! application creates count, but are never rejected.
//!
//! - librdkafka retries an automatic topic creation and a new transactional id, and then reports a timeout.
//! - A group id or transactional id that is longer than 256 bytes reaches its limit sooner: with up to 512 bytes at half of the limit,
//!   with up to 768 bytes at a third, and so on.
//! - Under a `store.max.bytes`, clients can create at most one group and one transactional id for every 2 KiB of it.
//! - A producer id takes no memory until it is used, so an idempotent producer always gets one. Its first batch for a partition is
//!   rejected, and so is adding that partition to a transaction. Markers of transactions that are already open can exceed the limit.
//! - After a crash, the producers since a partition's last snapshot count from the next time that an idempotent producer writes to it.
//! - `max.topics` applies to a dead-letter topic when a client configures it. The broker creates that topic on first use, even if the
//!   limit has been reached by then.
//! - A committed offset counts with its group id, its topic name, its metadata (at least 64 bytes) and 64 more bytes. At the limit, only
//!   the partitions of a commit that would increase the total are rejected, so a group can still advance the offsets that it has.
//!
//! # Disk space
//!
//! For clients, `store.max.bytes` covers an estimate of all files, not only the record batches. The estimate assumes blocks of 4 KiB:
//!
//! | files | estimate | clients can use up to |
//! |---|---|---|
//! | of a topic | 8 KiB, twice the length of its explicit settings, and 48 KiB for each partition | half of the limit |
//! | of a producer id, in each partition | 700 bytes | a quarter of the limit |
//! | of a rolled segment | 16 KiB | the limit |
//! | indexes | 0.5 % of the batches | the limit |
//!
//! A topic, partition or producer that does not fit gets `POLICY_VIOLATION`. A batch that does not fit gets `KAFKA_STORAGE_ERROR`, which
//! clients retry. With `store.full.policy=drop-oldest`, the server deletes the oldest segments instead, unless the batch could never fit.
//! A full store also makes clients retry adding a partition to a transaction, because the marker needs space.
//! Creating a topic deletes no records, so under that policy it can exceed the limit until the next batch arrives.
//!
//! Topics and producers never count for more than their share, even if the application has created more. If the estimate puts a
//! directory above the limit when the server starts, the server logs a warning and lets the directory keep that size. After that, the
//! estimate grows by no more than the requests of clients may have added. For this, each partition of a transaction counts as a segment.
//!
//! Offset commits and the state of groups and transactions count, and have their own limits. A full store
//! does not reject them, because consumers must be able to make progress. Their superseded records can exceed the limit until
//! compaction removes them. The directories of internal topics and `store.reserve.bytes` do not count.
//!
//! # Differences from Kafka
//!
//! The manual has the main ones. These are the others:
//!
//! - As in Kafka, bytes after the end of a request are ignored. Versions 0 to 2 of `Produce` are advertised, because librdkafka otherwise
//!   does not compress, but their records get `UNSUPPORTED_VERSION`.
//! - `any.replication.factor=true` also accepts replica assignments that name other brokers, `min.insync.replicas` above 1 and
//!   `remote.storage.enable=true`. None of them has an effect.
//! - Transactions use version 1 of Kafka's transaction protocol, which all clients support.
//! - A fetch session (KIP-227) ends with its connection. If the memory for sessions is used up, clients fetch without one. A session
//!   reports a new log start or a revoked permission for an idle partition only when that partition receives a record.
//! - A topic keeps the defaults that applied when it was created. A value is reported as set for the topic if it was given explicitly,
//!   or differs from the current default. Kafka keys that have no effect here are stored and reported too. `DescribeConfigs` reports the
//!   defaults under the keys of Kafka's broker, such as `log.retention.ms`.
//! - After a crash, a committed offset beyond the end of its log is reset to that end.

// The layers, from the bottom: `protocol` encodes Kafka's messages, `access` authenticates and authorizes, `handlers`
// turns requests into responses, and `net` owns the sockets. Each connection is one task. The server has no persistent
// state of its own: the broker stores everything.

mod access;
mod client;
#[cfg(test)]
mod durability_tests;
mod fetch_session;
mod handlers;
mod log_rate_limiter;
mod net;
mod protocol;
mod resource_limits;
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod server;
mod store_limit;
mod threads;

pub use access::{list_users, remove_user, set_password};
#[cfg(feature = "_fuzzing")]
pub(crate) use protocol::decode_request;
pub use server::Server;

pub use crate::config::{ClientAuth, ServerConfig};
