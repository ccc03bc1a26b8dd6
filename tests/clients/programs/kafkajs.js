// The test driver for kafkajs. An error ends the program.
const { readFileSync } = require("node:fs");
const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { CompressionTypes, ConfigResourceTypes, Kafka, PartitionAssigners } = require("kafkajs");

let kafka, consumer, admin, received;

// Other clients use another name for this assignor, and all members must agree on the name.
const roundRobin = (context) => ({ ...PartitionAssigners.roundRobin(context), name: "roundrobin" });
const retention = (value) => [{ name: "retention.ms", value }];
const resource = (name) => ({ type: ConfigResourceTypes.TOPIC, name });

const verbs = {
  connect({ address, mechanism, password, ca }) {
    const login = mechanism && { ssl: { ca: readFileSync(ca) }, sasl: { mechanism, username: "alice", password } };
    const logCreator = () => (entry) => console.error(entry.log);
    kafka = new Kafka({ brokers: [address], logCreator, connectionTimeout: 30000, ...login });
  },

  async produce({ topic, values, compression: codec, transaction, singly }) {
    const producer = kafka.producer({ idempotent: true, transactionalId: transaction ? topic : undefined });
    await producer.connect();
    const sender = transaction ? await producer.transaction() : producer;
    const compression = { none: CompressionTypes.None, gzip: CompressionTypes.GZIP }[codec];
    const records = values.map((value) => ({ partition: 0, key: "key", headers: { h: "header" }, value }));
    const sent = [];
    for (const messages of singly ? records.map((record) => [record]) : [records]) {
      sent.push(...(await sender.send({ topic, compression, messages })));
    }
    if (transaction) await sender[transaction]();
    await producer.disconnect();
    return Number(sent[0].baseOffset);
  },

  async join({ topic }) {
    received = [];
    const times = { heartbeatInterval: 200, maxWaitTimeInMs: 100 };
    consumer = kafka.consumer({ groupId: topic, partitionAssigners: [roundRobin], ...times });
    await consumer.subscribe({ topic, fromBeginning: true });
    const eachMessage = async ({ partition, message }) => received.push({ topic, partition, ...message });
    await consumer.run({ autoCommit: false, eachMessage });
  },

  async poll({ count }) {
    while (received.length < count) await sleep(10);
    const records = received.splice(0);
    const last = [...new Map(records.map((r) => [r.partition, r])).values()];
    await consumer.commitOffsets(last.map((r) => ({ ...r, offset: `${Number(r.offset) + 1}` })));
    return records.map((r) => [r.partition, Number(r.offset), `${r.key}`, `${r.headers.h}`, `${r.value}`]);
  },

  leave: () => consumer.disconnect(),

  async create({ topic }) {
    admin = kafka.admin();
    await admin.connect();
    await admin.createTopics({ topics: [{ topic, numPartitions: 2, configEntries: retention("3600000") }] });
  },

  async alter({ topic }) {
    await admin.alterConfigs({ resources: [{ ...resource(topic), configEntries: retention("7200000") }] });
    await admin.createPartitions({ topicPartitions: [{ topic, count: 3 }] });
    await admin.deleteTopicRecords({ topic, partitions: [{ partition: 0, offset: "4" }] });
  },

  async describe({ topic }) {
    const { topics } = await admin.fetchTopicMetadata({ topics: [topic] });
    const { resources } = await admin.describeConfigs({ resources: [resource(topic)] });
    const { groups } = await admin.describeGroups([topic]);
    const [{ partitions }] = await admin.fetchOffsets({ groupId: topic });
    return [
      topics[0].partitions.length,
      resources[0].configEntries.find((entry) => entry.configName === "retention.ms").configValue,
      groups[0].members.length,
      partitions.reduce((sum, { offset }) => sum + Number(offset), 0),
    ];
  },

  async delete({ topic }) {
    await admin.deleteGroups([topic]);
    await admin.deleteTopics({ topics: [topic] });
    await admin.disconnect();
  },
};

(async () => {
  for await (const line of createInterface({ input: process.stdin })) {
    const request = JSON.parse(line);
    console.log(JSON.stringify((await verbs[request.verb](request)) ?? null));
  }
})();
