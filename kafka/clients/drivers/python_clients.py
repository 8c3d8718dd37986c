"""Drives kafka-python and aiokafka. `test_other_clients.py` describes the commands.

usage: python_clients.py CLIENT COMMAND OPTIONS
"""

import asyncio
import contextlib
import json
import ssl
import sys

import aiokafka
import aiokafka.admin
import aiokafka.admin.config_resource
import kafka
import kafka.admin

CLIENT, COMMAND, OPTIONS = sys.argv[1], sys.argv[2], json.loads(sys.argv[3])
TOPIC, GROUP = OPTIONS["topic"], OPTIONS.get("group")
CONNECTION = {"bootstrap_servers": OPTIONS["bootstrap"]}
if login := OPTIONS.get("login"):
    CONNECTION |= {
        "security_protocol": "SASL_SSL",
        "ssl_context": ssl.create_default_context(cafile=login["ca"]),
        "sasl_mechanism": login["mechanism"],
        "sasl_plain_username": login["user"],
        "sasl_plain_password": login["password"],
    }
PRODUCER = {"enable_idempotence": True, "compression_type": OPTIONS.get("codec"), **CONNECTION}
CONSUMER = {"group_id": GROUP, "auto_offset_reset": "earliest", "enable_auto_commit": False, **CONNECTION}


def parse(line):
    record, encode = json.loads(line), lambda text: None if text is None else text.encode()
    headers = [(name, encode(value)) for name, value in record["headers"]]
    return {"key": encode(record["key"]), "value": encode(record["value"]), "headers": headers}


def show(record):
    decode = lambda data: None if data is None else data.decode()
    headers = [(name, decode(value)) for name, value in record.headers]
    print(json.dumps({"key": decode(record.key), "value": decode(record.value), "headers": headers}))


class KafkaPython:
    async def produce(self):
        with kafka.KafkaProducer(**PRODUCER) as producer:
            for sent in [producer.send(TOPIC, **parse(line)) for line in sys.stdin]:
                sent.get()

    async def consume(self):
        with kafka.KafkaConsumer(TOPIC, **CONSUMER) as consumer:
            for _ in range(OPTIONS["count"]):
                show(next(consumer))
            consumer.commit()

    async def create(self):
        with kafka.KafkaAdminClient(**CONNECTION) as admin:
            admin.create_topics([kafka.admin.NewTopic(TOPIC, 3, 3, topic_configs={"retention.ms": "600000"})])

    async def inspect(self):
        with kafka.KafkaAdminClient(**CONNECTION) as admin:
            admin.alter_configs([kafka.admin.ConfigResource("TOPIC", TOPIC, {"retention.ms": "700000"})])
            configs = admin.describe_configs([kafka.admin.ConfigResource("TOPIC", TOPIC)])["topic"][TOPIC]
            return {
                "brokers": len(admin.describe_cluster()["brokers"]),
                "topics": admin.list_topics(),
                "retention": configs["retention.ms"]["value"],
                "groups": [group["group_id"] for group in admin.list_groups()],
                "state": admin.describe_groups([GROUP])[GROUP]["group_state"],
                "committed": sum(found.offset for found in admin.list_group_offsets(GROUP)[GROUP].values()),
            }

    async def delete(self):
        with kafka.KafkaAdminClient(**CONNECTION) as admin:
            assert admin.delete_groups([GROUP]) == {GROUP: "OK"}
            admin.delete_topics([TOPIC])


class Aiokafka:
    @contextlib.asynccontextmanager
    async def admin(self):
        admin = aiokafka.admin.AIOKafkaAdminClient(**CONNECTION)
        await admin.start()
        yield admin
        await admin.close()

    async def produce(self):
        async with aiokafka.AIOKafkaProducer(**PRODUCER) as producer:
            sent = []
            while line := await asyncio.to_thread(sys.stdin.readline):
                sent.append(await producer.send(TOPIC, **parse(line)))
            await asyncio.gather(*sent)

    async def consume(self):
        async with aiokafka.AIOKafkaConsumer(TOPIC, **CONSUMER) as consumer:
            for _ in range(OPTIONS["count"]):
                show(await consumer.getone())
            await consumer.commit()

    async def create(self):
        async with self.admin() as admin:
            await admin.create_topics([aiokafka.admin.NewTopic(TOPIC, 3, 3, topic_configs={"retention.ms": "600000"})])

    async def inspect(self):
        resource = aiokafka.admin.config_resource.ConfigResource
        async with self.admin() as admin:
            await admin.alter_configs([resource("TOPIC", TOPIC, {"retention.ms": "700000"})])
            (configs,) = await admin.describe_configs([resource("TOPIC", TOPIC, {"retention.ms": None})])
            (groups,) = await admin.describe_consumer_groups([GROUP])
            return {
                "brokers": len((await admin.describe_cluster())["brokers"]),
                "topics": await admin.list_topics(),
                "retention": configs.to_object()["resources"][0]["config_entries"][0]["config_value"],
                "groups": [name for name, _ in await admin.list_consumer_groups()],
                "state": groups.to_object()["groups"][0]["state"],
                "committed": sum(found.offset for found in (await admin.list_consumer_group_offsets(GROUP)).values()),
            }

    async def delete(self):
        async with self.admin() as admin:
            await admin.delete_topics([TOPIC])


if result := asyncio.run(getattr({"kafka-python": KafkaPython, "aiokafka": Aiokafka}[CLIENT](), COMMAND)()):
    print(json.dumps(result))
