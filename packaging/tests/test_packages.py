"""Tests the Debian package under systemd, the archive on a system with a newer glibc, and the container's root."""

import json
import os
import re
import shlex
import shutil
import socket
import ssl
import subprocess
import unittest
from pathlib import Path

import httpx
import sandbox
from features import PASSWORD, Features
from sandbox import CA_BUNDLE, HOST_IP, PACKAGES, REPOSITORY, Container, Image, Network, documented, host, run, wait_until

DATABASE_PASSWORD = "database-password"
DATABASE_URL = f"postgres://hubbub:{DATABASE_PASSWORD}@postgres/hubbub"
SERVER_IP = "10.74.0.2"
# The file that the guide restores.
BACKUP = "hubbub-2026-12-17.db"
# The artifacts for this machine. Cross-compiled ones may be beside them.
ARCHIVE = f"hubbub-*-{os.uname().machine}-linux.tar.gz"
DEB = f"hubbub_*_{run('dpkg', '--print-architecture').strip()}.deb"


def artifact(pattern):
    """Returns the newest artifact whose name matches."""
    return max(PACKAGES.glob(pattern), key=lambda path: path.stat().st_mtime)


def repack(package, version):
    """Returns a copy of a Debian package that has another version."""
    directory = host().new_directory()
    run("dpkg-deb", "--raw-extract", package, directory / "root")
    run("sed", "-i", f"s/^Version: .*/Version: {version}/", directory / "root/DEBIAN/control")
    run("dpkg-deb", "-Znone", "--build", directory / "root", directory / "hubbub.deb")
    return directory / "hubbub.deb"


class PackageTests(Features):
    """The tests of every package.

    A subclass implements `prepare`, which creates the machine and sets `data_dir`; `start`, which starts the server with
    some options; `stop`; and `exec`, which runs a packaged program.
    """

    url = "https://server:7411"

    def setUp(self):
        self.network = Network("10.74.0.0/24", "10.74.0.1", "10.74.0.128/25")
        self.addCleanup(self.network.remove)
        self.prepare()

    def hubbub(self, *arguments, input=""):
        return self.exec("hubbub", *arguments, input=input)

    def request(self, method, url, **options):
        # Only the containers use the DNS server.
        url = url.removeprefix(self.url)
        return super().request(method, f"https://{SERVER_IP}:7411{url}", **options)

    def restart(self, **options):
        self.stop()
        self.start(**options)

    def test_features_on_sqlite(self):
        self.start()
        self.add_admin()
        self.check_features()

        key = self.push_key()
        self.restart()
        self.assertEqual(self.push_key(), key)
        self.assertIn("erledigt", self.hubbub("history", "notes"))

    def test_features_on_postgres(self):
        credentials = {"POSTGRES_PASSWORD": DATABASE_PASSWORD}
        script = (sandbox.REPOSITORY / "packaging/compose/init.sql", "/docker-entrypoint-initdb.d/init.sql", True)
        image = sandbox.postgres_image()
        postgres = Container("postgres", image, self.network, environment=credentials, mounts=[script], user="postgres")
        self.addCleanup(postgres.stop, kill=True)
        postgres.start()
        wait_until("PostgreSQL", lambda: postgres.exec("pg_isready", "--host=127.0.0.1"))

        self.start(store=DATABASE_URL)
        self.add_admin()
        self.check_features()
        self.assertEqual(self.request("GET", "/v1/health").json()["store"]["durability"], "one-machine")
        self.stop()

    def test_domain_on_ports_80_and_443(self):
        domain = "server.test"
        host().records[domain] = SERVER_IP
        config = host().new_directory() / "pebble.json"
        settings = {"listenAddress": f"{HOST_IP}:14000", "managementListenAddress": f"{HOST_IP}:15000", "httpPort": 80}
        config.write_text(json.dumps({"pebble": settings | {"certificate": str(host().certificate), "privateKey": str(host().key)}}))
        command = [shutil.which("pebble"), f"-config={config}", f"-dnsserver={HOST_IP}:53"]
        environment = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0"}
        pebble = self.enterContext(subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL))
        self.addCleanup(pebble.kill)
        root = wait_until("Pebble", lambda: run("curl", "-fsS", "--cacert", host().ca, "https://hook.test:15000/roots/0"))

        self.start(domain=domain, acme_directory="https://hook.test:14000/dir")
        tls = ssl.create_default_context(cadata=root)
        wait_until("the certificate", lambda: tls.wrap_socket(socket.create_connection((SERVER_IP, 443)), server_hostname=domain)).close()
        redirect = httpx.get(f"http://{SERVER_IP}/", headers={"Host": domain}, trust_env=False)
        self.assertEqual(redirect.headers["Location"], f"https://{domain}/")


class RestoreTests:
    """A mixin for packages that follow docs/guides/retention.md in `back_up` and `restore`.

    `erase` deletes the hub and its data, but not the backup.
    """

    def test_restore(self):
        self.start()
        self.add_admin()
        self.hubbub("pub", "ops", "before the backup")
        wait_until("the message to be stored", lambda: "backup" in self.hubbub("search", "backup"))
        key = self.push_key()
        self.back_up()

        def restore_and_check():
            self.restore()
            wait_until("the server", lambda: self.exec("hubbubd", "status"))
            self.assertEqual([message["data"] for message in self.query("history", "ops")["messages"]], ["before the backup"])
            self.assertEqual(self.push_key(), key)
            self.assertNotIn("bob", self.hubbub("account", "list"))
            # The database must be writable.
            self.hubbub("account", "add", "bob", input=PASSWORD)

        self.hubbub("pub", "ops", "after the backup")
        self.hubbub("account", "add", "bob", input=PASSWORD)
        restore_and_check()

        self.erase()
        self.start()
        self.assertNotIn("ann", self.hubbub("account", "list"))
        restore_and_check()


class DocumentationTests:
    """A mixin for packages that set `manuals`, `completions`, `documents` and `config` to their files."""

    def test_documentation(self):
        self.start()
        for program in ["hubbub", "hubbubd"]:
            for page in self.manuals.glob(f"{program}*.1.gz"):
                source = run("zcat", page).replace("\\-", "-")
                for name in re.findall(r"^(hubbubd?-[a-z-]+)\(1\)", source, re.MULTILINE):
                    exists = name.endswith("-help") or (self.manuals / f"{name}.1.gz").exists()
                    self.assertTrue(exists, f"{page.name} refers to the missing page {name}")
            self.assertTrue((self.manuals / f"{program}.1.gz").exists())

        for pattern in self.completions:
            self.assertIn("monitor", Path(str(pattern).format("hubbub")).read_text())
            self.assertIn("base-url", Path(str(pattern).format("hubbubd")).read_text())

        reference = (REPOSITORY / "docs/reference/configuration.md").read_text().split("### Internal options")[0]
        options = set(re.findall(r"^\| `--([a-z-]+) ", reference, re.MULTILINE))
        self.assertEqual(options - set(re.findall(r"^#?([a-z-]+) = ", self.config.read_text(), re.MULTILINE)), set())

        for path in [*REPOSITORY.glob("docs/**/*.*"), REPOSITORY / "README.md", REPOSITORY / "SECURITY.md"]:
            self.assertTrue((self.documents / path.relative_to(REPOSITORY)).exists(), f"{path} is not packaged")


class ContainerTests(PackageTests):
    """The tests of a package that runs in a `Container`. A subclass sets `image` and `bin_dir`."""

    def prepare(self):
        self.data_dir = self.image.new_volume("/data")

    def start(self, **options):
        if "domain" not in options:
            options |= {"base_url": self.url}
        environment = {f"HUBBUB_{name.upper()}": value for name, value in options.items()}
        mounts = [(self.data_dir, "/data", False)]
        self.server = Container("server", self.image, self.network, SERVER_IP, environment=environment, mounts=mounts)
        self.addCleanup(self.server.stop, kill=True)
        self.server.start()
        try:
            wait_until("the server", lambda: self.exec("hubbubd", "status"))
        except AssertionError:
            self.fail(self.server.log.read_text())

    def stop(self):
        self.assertEqual(self.server.stop(), 0, self.server.log.read_text())

    def exec(self, program, *arguments, input=""):
        return self.server.exec(f"{self.bin_dir}/{program}", *arguments, input=input)


class ContainerRoot(ContainerTests, RestoreTests, unittest.TestCase):
    bin_dir = ""

    @classmethod
    def setUpClass(cls):
        cls.image = sandbox.hubbub_image()

    def back_up(self):
        self.backups = host().new_directory()
        self.run_documented("docker exec hub")

    def restore(self):
        self.run_documented("docker stop hub")

    def erase(self):
        self.stop()
        self.prepare()

    def run_documented(self, text):
        for line in documented("retention.md", text).splitlines():
            match shlex.split(line.replace("$(date +%F)", "today")):
                case ["(umask", "077;", "docker", "exec", "hub", *command, ">", "/backup/hubbub-today.db)"]:
                    with open(self.backups / BACKUP, "wb") as backup:
                        self.server.exec(*command, stdout=backup)
                case ["docker", "stop", "hub"]:
                    self.stop()
                case ["docker", "start", "hub"]:
                    self.server.start()
                case ["docker", "run", "--rm", "-i", "--volumes-from", "hub", "--user", user, "debian", *command, "<", file]:
                    with open(self.backups / file.removeprefix("/backup/"), "rb") as backup:
                        self.run_debian(user, command, backup)
                case _:
                    raise NotImplementedError(line)

    def run_debian(self, user, command, stdin):
        image = Image(sandbox.SERVICES_ROOT, [], {"PATH": "/usr/bin"}, user=user)
        container = Container("tool", image, self.network, mounts=self.server.mounts, arguments=command)
        container.start(stdin)
        container.process.wait(sandbox.TIMEOUT)
        self.assertEqual(container.stop(), 0, container.log.read_text())


class Archive(ContainerTests, DocumentationTests, unittest.TestCase):
    bin_dir = "/opt"

    @classmethod
    def setUpClass(cls):
        root = host().overlay(sandbox.SERVICES_ROOT)
        cls.documents = unpacked = root / "opt"
        run("tar", "-xf", artifact(ARCHIVE), "--strip-components=1", "-C", unpacked)
        cls.manuals, cls.config = unpacked / "man", unpacked / "hubbubd.toml"
        cls.completions = [unpacked / name for name in ["bash/{}", "zsh/_{}", "fish/{}.fish"]]

        # A static glibc crashes if it loads this module of another version.
        assert "myhostname" in (root / "etc/nsswitch.conf").read_text()
        (root / CA_BUNDLE).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(host().ca, root / CA_BUNDLE)
        run("chroot", root, "install", "-d", "--owner=nobody", "/data")
        options = ["--config", "/opt/hubbubd.toml", "--listen", "0.0.0.0:7411", "--tls", "self-signed"]
        cls.image = Image(root, ["/opt/hubbubd", *options], {"HUBBUB_DATA_DIR": "/data", "HOME": "/nonexistent"}, user="nobody")


class DebianPackage(PackageTests, RestoreTests, DocumentationTests, unittest.TestCase):
    def prepare(self):
        self.root = host().overlay(os.environ["DEBIAN_ROOT"])
        self.data_dir = self.root / "var/lib/hubbub"
        self.config = self.root / "etc/hubbub/hubbubd.toml"

        share = self.root / "usr/share"
        self.manuals, self.documents = share / "man/man1", share / "doc/hubbub"
        completions = ["bash-completion/completions/{}", "zsh/vendor-completions/_{}", "fish/vendor_completions.d/{}.fish"]
        self.completions = [share / name for name in completions]

        shutil.copy(host().resolv_conf, self.root / "etc")
        shutil.copy(host().ca, self.root / "usr/local/share/ca-certificates/test.crt")
        self.namespace = self.network.attach("server", SERVER_IP)
        self.addCleanup(self.network.detach, "server")
        self.boot()
        self.addCleanup(self.power_off)
        self.exec("update-ca-certificates")

    def boot(self):
        options = ["--quiet", "--register=no", "--keep-unit", "--resolv-conf=off", "--link-journal=no", "--boot"]
        self.machine = subprocess.Popen(
            ["systemd-nspawn", *options, f"--directory={self.root}", f"--network-namespace-path={self.namespace}"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        wait_until("the boot", lambda: self.exec("systemctl", "is-active", "multi-user.target"))

    def power_off(self):
        self.machine.terminate()
        self.machine.wait(sandbox.TIMEOUT)

    def exec(self, *command, input=""):
        init = run("pgrep", "--parent", self.machine.pid, "--exact", "systemd").strip()
        environment = {"PATH": "/usr/bin:/usr/sbin", "HOME": "/root", "LANG": "C.UTF-8"}
        return run("nsenter", "--all", "--target", init, *command, input=input, env=environment)

    def install(self, package=None):
        shutil.copy(package or artifact(DEB), self.root / "root/hubbub.deb")
        self.exec("apt-get", "install", "--yes", "--option=DPkg::Options::=--force-confold", "/root/hubbub.deb")
        wait_until("the service", lambda: self.exec("hubbubd", "status"))

    def start(self, **options):
        if not self.config.exists():
            self.install()
            self.packaged_config = self.config.read_text()
        if "domain" not in options:
            options |= {"listen": "0.0.0.0:7411", "tls": "self-signed", "base_url": self.url}
        lines = [f'{name.replace("_", "-")} = "{value}"\n' for name, value in options.items()]
        self.config.write_text(self.packaged_config + "".join(lines))
        self.exec("systemctl", "restart", "hubbubd")

    def stop(self):
        self.exec("systemctl", "stop", "hubbubd")
        self.assertEqual(self.exec("systemctl", "show", "--value", "--property=Result", "hubbubd"), "success\n")

    def back_up(self):
        backups = self.root / "backup"
        backups.mkdir()
        self.exec("sh", "-ec", documented("retention.md", "hubbubd backup /backup"))
        [backup] = backups.iterdir()
        backup.rename(backups / BACKUP)

    def restore(self):
        self.exec("sh", "-ec", documented("retention.md", "systemctl stop hubbubd"))

    def erase(self):
        self.exec("apt-get", "purge", "--yes", "hubbub")

    def test_reboot_reload_and_purge(self):
        self.install()
        self.hubbub("pub", "ops", "before the reboot")
        self.power_off()
        self.boot()
        self.assertIn("before the reboot", self.hubbub("history", "ops"))

        # The other tests prove little about the sandbox if this machine cannot enforce it.
        pid = self.exec("systemctl", "show", "--value", "--property=MainPID", "hubbubd").strip()
        self.assertEqual(self.exec("stat", "--format=%U", f"/proc/{pid}"), "hubbub\n")
        self.assertRegex(self.exec("cat", f"/proc/{pid}/status"), r"CapPrm:\t0+\n")
        self.assertIn("NoNewPrivs:\t1", self.exec("cat", f"/proc/{pid}/status"))
        self.assertRegex(self.exec("cat", f"/proc/{pid}/mountinfo"), r" / / ro\b")

        self.exec("systemctl", "reload", "hubbubd")
        self.exec("man", "-w", "hubbub", "hubbubd", "hubbub-route-add")
        self.assertEqual(self.exec("journalctl", "--quiet", "--identifier=hubbubd", "--priority=warning"), "")

        self.exec("apt-get", "purge", "--yes", "hubbub")
        self.assertFalse(self.data_dir.exists())

    def test_service_waits_for_a_late_address(self):
        self.install()
        self.config.write_text(self.config.read_text() + 'listen = "192.0.2.77:7411"\ntls = "self-signed"\n')
        self.exec("systemctl", "restart", "--no-block", "hubbubd")

        def restarts():
            return int(self.exec("systemctl", "show", "--value", "--property=NRestarts", "hubbubd"))

        # By default, systemd gives up after five.
        wait_until("several attempts", lambda: restarts() > 6)
        run("nsenter", f"--net={self.namespace}", "ip", "address", "add", "192.0.2.77/32", "dev", "lo")
        wait_until("the service", lambda: self.exec("systemctl", "is-active", "hubbubd"))

    def mount_network_sysctls(self, mode):
        """Makes the sysctls of the machine's network namespace writable (`rw`), as outside a container, or read-only (`ro`)."""
        self.exec("mount", "--bind", "/proc/sys/net", "/proc/sys/net")
        self.exec("mount", "--options", f"remount,bind,{mode}", "/proc/sys/net")

    def test_ping_is_allowed_without_changing_an_existing_range(self):
        self.mount_network_sysctls("rw")
        sysctl = "/proc/sys/net/ipv4/ping_group_range"

        def ping_groups():
            return self.exec("cat", sysctl).split()

        self.assertEqual(ping_groups(), ["1", "0"])
        self.start()
        self.assertEqual(ping_groups(), 2 * self.exec("id", "--group", "hubbub").split())
        self.hubbub("monitor", "add", "gateway", "--probe", f"ping://{self.network.gateway}")
        wait_until("an echo reply", lambda: self.query("monitors")["monitors"][0]["state"] == "up")

        for groups in ["0 2147483647", "0 0", "2000 3000"]:
            self.exec("tee", sysctl, input=groups)
            self.restart()
            self.assertEqual(ping_groups(), groups.split())

        self.exec("tee", sysctl, input="1 0")
        drop_in = self.root / "etc/systemd/system/hubbubd.service.d/override.conf"
        drop_in.parent.mkdir()
        drop_in.write_text("[Service]\nExecStartPre=\n")
        self.exec("systemctl", "daemon-reload")
        self.restart()
        self.assertEqual(ping_groups(), ["1", "0"])

    def test_service_starts_if_it_cannot_allow_ping(self):
        self.mount_network_sysctls("ro")
        self.install()
        with self.assertRaisesRegex(AssertionError, "ping_group_range"):
            self.hubbub("monitor", "add", "gateway", "--probe", f"ping://{self.network.gateway}")

    def test_socket_activation(self):
        self.install()
        self.exec("sh", "-ec", documented("operations.md", "hubbubd.socket").replace("sudo ", ""))
        self.stop()
        self.hubbub("ping", "--count=1")

    def test_upgrade_of_package(self):
        """Upgrades from OLD_DEB, or else from the same package with a lower version."""
        self.install(os.environ.get("OLD_DEB") or repack(artifact(DEB), "0.0.1"))
        self.add_admin()
        self.hubbub("pub", "ops", "before the upgrade")
        old_pid = self.query("servers")["servers"][0]["pid"]
        self.config.write_text(self.config.read_text() + 'name = "edited"\n')

        self.install()
        [server] = self.query("servers")["servers"]
        self.assertNotEqual(server["pid"], old_pid)
        self.assertEqual(server["name"], "edited")
        self.assertIn("before the upgrade", self.hubbub("history", "ops"))
        self.assertRegex(self.hubbub("account", "list"), r"(?m)^ann ")
