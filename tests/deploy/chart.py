"""Checks what the chart makes of its values, without a cluster. See containers.py."""

import re
import subprocess
from pathlib import Path

import yaml
from containers import ROOT, main, run

TEMPLATE = "helm template db deploy/helm --namespace=shop"


def blocks(heading, language):
    """The code below a heading of the chart's page."""
    section = (ROOT / "docs/operate/kubernetes.md").read_text().split(f"# {heading}\n")[1].split("\n#")[0]
    code = "".join(re.findall(rf"```{language}\n(.*?)```", section, re.S))
    assert code, heading
    return code


def values(*headings):
    """Helm's flags for the examples below these headings."""
    for heading in headings:
        Path(f"{heading}.yaml").write_text(blocks(heading, "yaml"))
    return " ".join(f"-f '{heading}.yaml'" for heading in headings)


def refused(command):
    """The error message of a command that must fail."""
    done = subprocess.run(command, shell=True, capture_output=True, text=True, timeout=360)
    assert done.returncode != 0, f"{command} succeeds"
    print(done.stderr, flush=True)
    return done.stderr


def render(flags):
    documents = filter(None, yaml.safe_load_all(run(f"{TEMPLATE} {flags}")))
    return {f"{document['kind']} {document['metadata']['name']}": document for document in documents}


def invalid_values():
    examples = values("Run connectors", "Scale with KEDA")
    run(f"helm lint --strict deploy/helm {examples}")
    for settings, advice in [
        ("replicas=5", "'replicas' not allowed"),
        ("members=2", "use 1, or 3 or more"),
        ("members=0", "needs bootstrap.servers"),
        ("storage.size=10GB", "/storage/size"),
        ("tls.secret=mine", "set tls.enabled"),
        ("hold={3}", "there is no pod db-3"),
        ("peersTlsSecret=mine,certManager.enabled=true", "set only one of"),
        ("peersTlsSecret=mine", "needs peersCaSecret"),
        ("certManager.caSecret=mine", "set certManager.enabled"),
        ("backup.enabled=true", "needs backup.bucket"),
        ("backup.keep=1d; DROP TOPIC t", "/backup/keep"),
        ("outside.enabled=true,tls.enabled=true", "may make the store public"),
        ("outside.enabled=true,outside.allowInsecure=true", "outside.host is localhost"),
        ("monitoring.enabled=true,auth.enabled=true", "set monitoring.userSecret"),
        ("monitoring.alerts=deploy/alerts.yml", "--set-file"),
        ("auth.enabled=true,connectors.fraud.userSecret=", "set connectors.fraud.userSecret"),
        ("connectors.orders.userSecret=", "KEDA can't authenticate"),
        ("connectors.fraud.keda.enabled=true,connectors.fraud.config.kafka.properties=/p", "repeat bootstrap.servers"),
        ("connectors.orders.keda.minReplicas=101", "raise maxReplicas"),
        ("connectors.fraud.terminationGracePeriodSeconds=20", "must exceed the 30s"),
        ("connectors.fraud.config.deliver.timeout=00:01:30", "write it like 90s"),
    ]:
        assert advice in refused(f"{TEMPLATE} {examples} --set '{settings}'"), settings


def members_trust_only_the_named_ca():
    for settings, key in [
        ("peersTlsSecret=issued,peersCaSecret=own", "ca.crt"),
        ("certManager.enabled=true,certManager.caSecret=own", "tls.crt"),
    ]:
        pod = render(f"--set {settings}")["StatefulSet db"]["spec"]["template"]["spec"]
        (container,) = pod["containers"]
        (mount,) = [mount for mount in container["volumeMounts"] if mount["name"] == "peers-ca"]
        assert f"--cluster-authority={mount['mountPath']}/ca.pem" in container["args"]
        secret = {"secretName": "own", "items": [{"key": key, "path": "ca.pem"}]}
        assert {"name": "peers-ca", "secret": secret} in pod["volumes"]


def grace_period():
    for settings, seconds in [
        ("replicas=1", 60),
        ("config.deliver.timeout=5m", 330),
        ("config.deliver.timeout=1h 2 minutes 1500ms", 3752),
        ("config.deliver.timeout=PT1.5M", 120),
        ("config.source.drain=10s", 40),
        ("terminationGracePeriodSeconds=45", 45),
    ]:
        objects = render(f"{values('Run connectors')} --set 'connectors.fraud.{settings}'")
        pod = objects["Deployment db-connect-fraud"]["spec"]["template"]["spec"]
        assert pod["terminationGracePeriodSeconds"] == seconds, (settings, pod)


def keda_triggers():
    alone = render(f"{values('Scale with KEDA')} --set members=0,connectors.orders.keda.minReplicas=0")
    assert all(name.endswith(" db-connect-orders") for name in alone), list(alone)
    scaled = alone["ScaledObject db-connect-orders"]["spec"]
    assert scaled["minReplicaCount"] == 0
    assert "replicas" not in alone[f"Deployment {scaled['scaleTargetRef']['name']}"]["spec"]
    expected = {
        "allowIdleConsumers": "false",
        "bootstrapServers": "kafka.example.com:9093",
        "consumerGroup": "orders",
        "lagThreshold": "500",
        "offsetResetPolicy": "earliest",
        "sasl": "scram_sha512",
        "tls": "enable",
    }
    for trigger, topic in zip(scaled["triggers"], ["orders", "refunds"], strict=True):
        assert trigger["metadata"] == expected | {"topic": topic}, trigger

    own = render(f"{values('Run connectors')} --set tls.enabled=true,connectors.fraud.keda.enabled=true")
    (trigger,) = own["ScaledObject db-connect-fraud"]["spec"]["triggers"]
    expected = {"bootstrapServers": "db.shop.svc:9092", "sasl": "plaintext", "tls": "enable"}
    assert expected.items() <= trigger["metadata"].items(), trigger
    secrets = own[f"TriggerAuthentication {trigger['authenticationRef']['name']}"]["spec"]["secretTargetRef"]
    assert {secret["parameter"]: f"{secret['name']}/{secret['key']}" for secret in secrets} == {
        "username": "fraud-user/username",
        "password": "fraud-user/password",
        "ca": "db-peers/ca.pem",
    }


if __name__ == "__main__":
    main(globals())
