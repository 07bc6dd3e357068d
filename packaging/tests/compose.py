"""Runs a Compose project in the sandbox, from the model that `docker compose config` resolves."""

import json
import os

import sandbox
from sandbox import HOST_IP, Container, Network, host, run, wait_until

IMAGES = {
    "hubbub": sandbox.hubbub_image,
    "docker.io/library/haproxy:3.0": sandbox.haproxy_image,
    "docker.io/library/postgres:17": sandbox.postgres_image,
}
# Any other key of a service is an error, so that no setting goes untested by accident.
APPLIED_KEYS = set("depends_on environment healthcheck hostname image networks ports read_only ulimits user volumes".split())
# Only an engine can apply these. Bubblewrap always sets no-new-privileges, and no container has capabilities.
IGNORED_KEYS = set("cap_drop pull_policy restart security_opt shm_size stop_grace_period stop_signal".split())


class Project:
    def __init__(self, directory):
        compose = [os.environ["COMPOSE"]] if "COMPOSE" in os.environ else ["docker", "compose"]
        model = json.loads(run(*compose, "config", "--format=json", cwd=directory, env={"PATH": os.environ["PATH"]}))
        self.services = model["services"]
        [addresses] = model["networks"]["default"]["ipam"]["config"]
        self.network = Network(**addresses)
        self.volumes = {}
        self.images = {name: create() for name, create in IMAGES.items()}
        self.containers = {}

    def create(self, name):
        service = self.services[name]
        unknown = {key for key, value in service.items() if value is not None} - APPLIED_KEYS - IGNORED_KEYS
        assert not unknown, f"cannot test the settings {unknown} of {name}"

        image = self.images[service["image"]]
        for volume in service["volumes"]:
            if volume["type"] == "volume" and volume["source"] not in self.volumes:
                self.volumes[volume["source"]] = image.new_volume(volume["target"])
        mounts = [
            (self.volumes.get(volume["source"], volume["source"]), volume["target"], volume.get("read_only", False))
            for volume in service["volumes"]
        ]

        return Container(
            name,
            image,
            self.network,
            address=(service["networks"]["default"] or {}).get("ipv4_address"),
            hostname=service.get("hostname", "container"),
            environment=service.get("environment", {}),
            mounts=mounts,
            read_only=service.get("read_only", False),
            user=service.get("user"),
            max_descriptors=service["ulimits"]["nofile"],
        )

    def start(self, name):
        """Starts a service in a new container, after its dependencies. Does nothing if it is running."""
        if name in self.containers:
            return
        for dependency in self.services[name].get("depends_on", {}):
            self.start(dependency)
            self.wait_healthy(dependency)
        self.containers[name] = self.create(name)
        self.containers[name].start()

        if ports := self.services[name].get("ports"):
            address = host().records[name]
            rules = [f"ip daddr {HOST_IP} tcp dport {port['published']} dnat to {address}:{port['target']}" for port in ports]
            chain = "\n".join(["type nat hook output priority -100", *rules])
            run("nft", "--file", "-", input=f"table ip {name} {{ chain published {{ {chain}\n }}\n }}")

    def wait_healthy(self, name):
        kind, *command = self.services[name]["healthcheck"]["test"]
        assert kind == "CMD"
        try:
            wait_until(f"{name} to be healthy", lambda: self.containers[name].exec(*command) is not None)
        except AssertionError as error:
            raise AssertionError(self.containers[name].log.read_text()) from error

    def stop(self, name, kill=False):
        """Removes a service's container, and returns its exit code."""
        if "ports" in self.services[name]:
            run("nft", "delete", "table", "ip", name)
        return self.containers.pop(name).stop(kill)

    def up(self):
        for name in self.services:
            self.start(name)
        for name in self.services:
            self.wait_healthy(name)

    def down(self, kill=False):
        for name in reversed(list(self.containers)):
            self.stop(name, kill)
