// Drives kafkajs. `test_other_clients.py` describes the commands.
//
// usage: node kafkajs_client.js COMMAND OPTIONS

const fs = require("node:fs");
const readline = require("node:readline");
const { CompressionTypes, ConfigResourceTypes, Kafka, logLevel } = require("kafkajs");

const { bootstrap, topic, group: groupId, codec, count, login } = JSON.parse(process.argv[3]);
const kafka = new Kafka({
  brokers: bootstrap.split(","),
  logLevel: logLevel.WARN,
  // The default logger writes to the standard output, which carries the results.
  logCreator: () => (entry) => console.error(JSON.stringify(entry.log)),
  ...(login && {
    ssl: { ca: [fs.readFileSync(login.ca)] },
    sasl: { mechanism: login.mechanism.toLowerCase(), username: login.user, password: login.password },
  }),
});
const retention = (value) => [{ name: "retention.ms", value }];

function parse(line) {
  const { key, value, headers: pairs } = JSON.parse(line);
  const headers = {};
  for (const [name, header] of pairs) (headers[name] ??= []).push(header);
  return { key, value, headers };
}

function show({ key, value, headers }) {
  const text = (bytes) => bytes && bytes.toString();
  const pairs = Object.entries(headers).flatMap(([name, all]) => [all].flat().map((one) => [name, text(one)]));
  console.log(JSON.stringify({ key: text(key), value: text(value), headers: pairs }));
}

async function produce(producer) {
  const compression = codec ? CompressionTypes[codec.toUpperCase()] : CompressionTypes.None;
  const messages = [];
  let sending = Promise.resolve();
  // One request is in flight. The next one takes the records that have arrived meanwhile.
  for await (const line of readline.createInterface({ input: process.stdin })) {
    if (messages.push(parse(line)) === 1) {
      sending = sending.then(() => producer.send({ topic, compression, messages: messages.splice(0) }));
    }
  }
  await sending;
}

async function consume(consumer) {
  await consumer.subscribe({ topic, fromBeginning: true });
  let left = count;
  await new Promise((resolve, reject) => {
    consumer.on(consumer.events.CRASH, (event) => reject(event.payload.error));
    async function eachMessage({ partition, message }) {
      if (left-- <= 0) return;
      show(message);
      await consumer.commitOffsets([{ topic, partition, offset: String(Number(message.offset) + 1) }]);
      if (left === 0) resolve();
    }
    consumer.run({ autoCommit: false, eachMessage }).catch(reject);
  });
}

async function create(admin) {
  await admin.createTopics({ topics: [{ topic, numPartitions: 3, configEntries: retention("600000") }] });
}

async function inspect(admin) {
  const resource = { type: ConfigResourceTypes.TOPIC, name: topic };
  await admin.alterConfigs({ resources: [{ ...resource, configEntries: retention("700000") }] });
  const configs = await admin.describeConfigs({ resources: [{ ...resource, configNames: ["retention.ms"] }] });
  const [{ partitions }] = await admin.fetchOffsets({ groupId, topics: [topic] });
  const report = {
    brokers: (await admin.describeCluster()).brokers.length,
    topics: await admin.listTopics(),
    retention: configs.resources[0].configEntries[0].configValue,
    groups: (await admin.listGroups()).groups.map((group) => group.groupId),
    state: (await admin.describeGroups([groupId])).groups[0].state,
    committed: partitions.reduce((sum, { offset }) => sum + Math.max(Number(offset), 0), 0),
  };
  console.log(JSON.stringify(report));
}

async function remove(admin) {
  await admin.deleteGroups([groupId]);
  await admin.deleteTopics({ topics: [topic] });
}

async function run(client, command) {
  await client.connect();
  await command(client);
  await client.disconnect();
}

// An unhandled rejection ends the process with an error.
const commands = {
  produce: () => run(kafka.producer({ idempotent: true, maxInFlightRequests: 1 }), produce),
  consume: () => run(kafka.consumer({ groupId, maxWaitTimeInMs: 200 }), consume),
  create: () => run(kafka.admin(), create),
  inspect: () => run(kafka.admin(), inspect),
  delete: () => run(kafka.admin(), remove),
};
commands[process.argv[2]]();
