//! Every version that `ApiVersions` advertises gets a response.

use std::io::Write;

use thalweg::server::ServerConfig;

use crate::wire::*;

/// Sends a request with default fields if `R` has this API key, and decodes the response. Returns whether it has.
fn round_trip_default<R: Request + Default>(wire: &mut WireClient, key: i16, version: i16) -> bool {
    if R::KEY == key {
        wire.round_trip(version, &R::default());
    }
    R::KEY == key
}

const REQUEST_TYPES: &[fn(&mut WireClient, i16, i16) -> bool] = &[
    round_trip_default::<k::FetchRequestData>,
    round_trip_default::<k::ListOffsetsRequestData>,
    round_trip_default::<k::MetadataRequestData>,
    round_trip_default::<k::OffsetCommitRequestData>,
    round_trip_default::<k::OffsetFetchRequestData>,
    round_trip_default::<k::FindCoordinatorRequestData>,
    round_trip_default::<k::JoinGroupRequestData>,
    round_trip_default::<k::HeartbeatRequestData>,
    round_trip_default::<k::LeaveGroupRequestData>,
    round_trip_default::<k::SyncGroupRequestData>,
    round_trip_default::<k::DescribeGroupsRequestData>,
    round_trip_default::<k::ListGroupsRequestData>,
    round_trip_default::<k::SaslHandshakeRequestData>,
    round_trip_default::<k::ApiVersionsRequestData>,
    round_trip_default::<k::CreateTopicsRequestData>,
    round_trip_default::<k::DeleteTopicsRequestData>,
    round_trip_default::<k::DeleteRecordsRequestData>,
    round_trip_default::<k::InitProducerIdRequestData>,
    round_trip_default::<k::OffsetForLeaderEpochRequestData>,
    round_trip_default::<k::AddPartitionsToTxnRequestData>,
    round_trip_default::<k::AddOffsetsToTxnRequestData>,
    round_trip_default::<k::EndTxnRequestData>,
    round_trip_default::<k::TxnOffsetCommitRequestData>,
    round_trip_default::<k::DescribeAclsRequestData>,
    round_trip_default::<k::DescribeConfigsRequestData>,
    round_trip_default::<k::AlterConfigsRequestData>,
    round_trip_default::<k::DescribeLogDirsRequestData>,
    round_trip_default::<k::SaslAuthenticateRequestData>,
    round_trip_default::<k::CreatePartitionsRequestData>,
    round_trip_default::<k::DeleteGroupsRequestData>,
    round_trip_default::<k::IncrementalAlterConfigsRequestData>,
    round_trip_default::<k::ListPartitionReassignmentsRequestData>,
    round_trip_default::<k::OffsetDeleteRequestData>,
    round_trip_default::<k::DescribeClusterRequestData>,
    round_trip_default::<k::DescribeProducersRequestData>,
    round_trip_default::<k::DescribeTransactionsRequestData>,
    round_trip_default::<k::ListTransactionsRequestData>,
    round_trip_default::<k::ConsumerGroupHeartbeatRequestData>,
    round_trip_default::<k::ConsumerGroupDescribeRequestData>,
    round_trip_default::<k::ListConfigResourcesRequestData>,
    round_trip_default::<k::DescribeTopicPartitionsRequestData>,
    round_trip_default::<k::ShareGroupHeartbeatRequestData>,
    round_trip_default::<k::ShareGroupDescribeRequestData>,
    round_trip_default::<k::ShareFetchRequestData>,
    round_trip_default::<k::ShareAcknowledgeRequestData>,
    round_trip_default::<k::DescribeShareGroupOffsetsRequestData>,
    round_trip_default::<k::AlterShareGroupOffsetsRequestData>,
    round_trip_default::<k::DeleteShareGroupOffsetsRequestData>,
];

/// Sends an empty message set to partition 1 of `t`, and checks the bytes of the response.
fn assert_old_produce_is_rejected(wire: &mut WireClient, version: i16) {
    let partition = b"\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x01";
    wire.0.write_all(&frame(0, version, &[&b"\0\x01\0\0\0\0"[..], partition, &[0; 4]].concat())).unwrap();
    let offset_and_time = vec![0xff; if version < 2 { 8 } else { 16 }];
    let throttle_time = vec![0; if version < 1 { 0 } else { 4 }];
    let expected = [&[0; 4][..], partition, &35_i16.to_be_bytes(), &offset_and_time, &throttle_time].concat();
    assert_eq!(wire.read_frame().unwrap(), expected);
}

#[test]
fn every_advertised_version_gets_a_response() {
    let (server, batch) = (serve(ServerConfig::new()), batch(b"a"));
    let advertised = WireClient::to(&server).round_trip(0, &m!(ApiVersionsRequestData {})).api_keys;
    assert_eq!(advertised.len(), REQUEST_TYPES.len() + 1);
    for k::ApiVersion { api_key, min_version, max_version, .. } in advertised {
        for version in min_version..=max_version {
            let wire = &mut WireClient::to(&server);
            match (api_key, version) {
                (0, ..3) => assert_old_produce_is_rejected(wire, version),
                (0, _) => {
                    assert_eq!(crate::records::produced(wire.round_trip(version, &produce("t", &batch))).error_code, 0)
                }
                _ => assert!(
                    REQUEST_TYPES.iter().any(|send| send(wire, api_key, version)),
                    "no request for API {api_key}"
                ),
            }
        }
    }
}
