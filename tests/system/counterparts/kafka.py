"""A real Kafka broker in KRaft mode. One port is plain, and one demands TLS and a password."""

import secrets
import subprocess

from harness import PATIENCE_SECONDS, Sandbox, free_ports

from .downloads import fetch
from .hadoop import JVM_OPTIONS, is_listening

USER = "team"


class Kafka:
    def __init__(self, sandbox: Sandbox, host: str = "127.0.0.1"):
        self.host = host
        self.sandbox, self.folder = sandbox, sandbox.folder / "kafka"
        self.folder.mkdir()
        self.port, secure, controller = free_ports(3)
        self.plain, self.secure = f"{host}:{self.port}", f"{host}:{secure}"
        self.password = secrets.token_hex(12)
        self._create_certificate()

        login = f'org.apache.kafka.common.security.plain.PlainLoginModule required user_{USER}="{self.password}";'
        self.file = self.folder / "server.properties"
        self.file.write_text(f"""process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:{controller}
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://{self.plain},SASL_SSL://{self.secure},CONTROLLER://127.0.0.1:{controller}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT
sasl.enabled.mechanisms=PLAIN
listener.name.sasl_ssl.plain.sasl.jaas.config={login}
ssl.keystore.location={self.keystore}
ssl.keystore.password={self.password}
log.dirs={self.folder}/data
num.partitions=4
log.cleaner.dedupe.buffer.size=4000000
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.abort.timed.out.transaction.cleanup.interval.ms=1000
""")
        formatting = self._java("kafka.tools.StorageTool", "format", "-t", "slotkeeper-tests", "-c", self.file)
        assert formatting.wait(PATIENCE_SECONDS) == 0, f"see {sandbox.folder}/kafka.log"
        self.start()

    def _create_certificate(self) -> None:
        self.keystore, self.certificate = self.folder / "broker.p12", self.folder / "broker.pem"
        keytool = ["keytool", "-keystore", self.keystore, "-storepass", self.password]
        create = ["-genkeypair", "-keyalg", "EC", "-dname", "CN=broker", "-ext", f"SAN=ip:{self.host}"]
        for words in (create, ["-exportcert", "-rfc", "-file", self.certificate]):
            subprocess.run([*keytool, *words], check=True, capture_output=True)

    def _java(self, *words) -> subprocess.Popen:
        return self.sandbox.start("kafka", ["java", *JVM_OPTIONS, "-cp", f"{fetch('kafka')}/*", *words])

    def start(self) -> None:
        self._java("kafka.Kafka", self.file)
        self.sandbox.wait_until_ready("kafka", lambda: is_listening(self.port, self.host))

    def kill(self) -> None:
        self.sandbox.kill("kafka")
