// The test driver for franz-go. An error ends the program.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

type request struct {
	Verb, Address, Mechanism, Password, Ca    string
	Topic, Compression, Transaction, Protocol string
	Values                                    []string
	Count                                     int
	Singly                                    bool
}

var (
	ctx      = context.Background()
	settings []kgo.Opt
	consumer *kgo.Client
)

func main() {
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for in.More() {
		var r request
		var answer any
		check(in.Decode(&r))
		switch r.Verb {
		case "connect":
			connect(r)
		case "produce":
			answer = produce(r)
		case "join":
			join(r)
		case "poll":
			answer = poll(r.Count)
		case "leave":
			consumer.Close()
		default:
			answer = administer(r.Verb, r.Topic)
		}
		check(out.Encode(answer))
	}
}

func connect(r request) {
	settings = []kgo.Opt{kgo.SeedBrokers(r.Address), kgo.MetadataMinAge(100 * time.Millisecond)}
	if r.Mechanism != "" {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(must(os.ReadFile(r.Ca)))
		mechanisms := map[string]sasl.Mechanism{
			"PLAIN":         plain.Auth{User: "alice", Pass: r.Password}.AsMechanism(),
			"SCRAM-SHA-256": scram.Auth{User: "alice", Pass: r.Password}.AsSha256Mechanism(),
			"SCRAM-SHA-512": scram.Auth{User: "alice", Pass: r.Password}.AsSha512Mechanism(),
		}
		settings = append(settings, kgo.DialTLSConfig(&tls.Config{RootCAs: roots}), kgo.SASL(mechanisms[r.Mechanism]))
	}
}

func produce(r request) int64 {
	codecs := map[string]kgo.CompressionCodec{
		"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
		"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
	}
	options := append(settings, kgo.ProducerBatchCompression(codecs[r.Compression]), kgo.ProducerBatchMaxBytes(8<<20),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if r.Transaction != "" {
		options = append(options, kgo.TransactionalID(r.Topic))
	}
	producer := must(kgo.NewClient(options...))
	defer producer.Close()
	if r.Transaction != "" {
		check(producer.BeginTransaction())
	}
	offsets := make(chan int64, len(r.Values))
	headers := []kgo.RecordHeader{{Key: "h", Value: []byte("header")}}
	for _, value := range r.Values {
		record := &kgo.Record{Topic: r.Topic, Key: []byte("key"), Headers: headers, Value: []byte(value)}
		producer.Produce(ctx, record, func(sent *kgo.Record, err error) { offsets <- must(sent, err).Offset })
		if r.Singly {
			check(producer.Flush(ctx))
		}
	}
	check(producer.Flush(ctx))
	if r.Transaction != "" {
		check(producer.EndTransaction(ctx, r.Transaction == "commit"))
	}
	return <-offsets
}

func join(r request) {
	balancer := kgo.Balancers(kgo.RoundRobinBalancer())
	if r.Protocol == "consumer" {
		balancer = kgo.ServerSideBalancer()
	}
	consumer = must(kgo.NewClient(append(settings, balancer, kgo.ConsumerGroup(r.Topic), kgo.ConsumeTopics(r.Topic),
		kgo.DisableAutoCommit(), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.FetchMaxWait(100*time.Millisecond), kgo.HeartbeatInterval(200*time.Millisecond))...))
}

func poll(count int) (rows [][]any) {
	for len(rows) < count {
		fetches := consumer.PollFetches(ctx)
		check(fetches.Err())
		for _, r := range fetches.Records() {
			rows = append(rows, []any{r.Partition, r.Offset, string(r.Key), string(r.Headers[0].Value), string(r.Value)})
		}
	}
	check(consumer.CommitUncommittedOffsets(ctx))
	return rows
}

func administer(verb, topic string) (answer []any) {
	admin := must(kadm.NewOptClient(settings...))
	defer admin.Close()
	switch verb {
	case "create":
		must(admin.CreateTopic(ctx, 2, 1, map[string]*string{"retention.ms": new("3600000")}, topic))
	case "alter":
		change := []kadm.AlterConfig{{Name: "retention.ms", Value: new("7200000")}}
		check(must(admin.AlterTopicConfigs(ctx, change, topic))[0].Err)
		check(must(admin.UpdatePartitions(ctx, 3, topic)).Error())
		check(must(admin.DeleteRecords(ctx, kadm.Offsets{topic: {0: {Topic: topic, At: 4}}})).Error())
	case "describe":
		answer = append(answer, len(must(admin.ListTopics(ctx))[topic].Partitions))
		for _, config := range must(admin.DescribeTopicConfigs(ctx, topic))[0].Configs {
			if config.Key == "retention.ms" {
				answer = append(answer, config.Value)
			}
		}
		answer = append(answer, len(must(admin.DescribeGroups(ctx, topic))[topic].Members))
		answer = append(answer, must(admin.FetchOffsets(ctx, topic))[topic][0].At)
	case "delete":
		must(admin.DeleteGroup(ctx, topic))
		must(admin.DeleteTopic(ctx, topic))
	default:
		panic(verb)
	}
	return answer
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
