"""Tests the Debian package under systemd, the archive on a system with a newer glibc, and the container's root."""

import os
import re
import shutil
import subprocess
import unittest
from pathlib import Path

import sandbox
from features import Features
from sandbox import CA_BUNDLE, PACKAGES, REPOSITORY, Container, Image, Network, host, run, wait_until

DATABASE_PASSWORD = "database-password"
DATABASE_URL = f"postgres://hubbub:{DATABASE_PASSWORD}@postgres/hubbub"


def artifact(pattern):
    """Returns the newest artifact whose name matches."""
    return max(PACKAGES.glob(pattern), key=lambda path: path.stat().st_mtime)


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
        return super().request(method, f"https://{host().records['server']}:7411{url}", **options)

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
        postgres = Container("postgres", sandbox.postgres_image(), self.network, environment=credentials, mounts=[script])
        self.addCleanup(postgres.stop, kill=True)
        postgres.start()
        wait_until("PostgreSQL", lambda: postgres.exec("pg_isready", "--host=127.0.0.1"))

        self.start(store=DATABASE_URL)
        self.add_admin()
        self.check_features()
        self.assertEqual(self.request("GET", "/v1/health").json()["store"]["durability"], "one-machine")
        self.stop()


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

        reference = (REPOSITORY / "docs/reference/configuration.md").read_text()
        options = set(re.findall(r"^\| `--([a-z-]+) ", reference, re.MULTILINE))
        self.assertEqual(options - set(re.findall(r"^#?([a-z-]+) = ", self.config.read_text(), re.MULTILINE)), set())

        for path in [*REPOSITORY.glob("docs/**/*.*"), REPOSITORY / "README.md", REPOSITORY / "SECURITY.md"]:
            self.assertTrue((self.documents / path.relative_to(REPOSITORY)).exists(), f"{path} is not packaged")


class ContainerTests(PackageTests):
    """The tests of a package that runs in a `Container`. A subclass sets `image` and `bin_dir`."""

    def prepare(self):
        self.data_dir = host().new_directory()

    def start(self, **options):
        environment = {f"HUBBUB_{name.upper()}": value for name, value in (options | {"base_url": self.url}).items()}
        mounts = [(self.data_dir, "/data", False)]
        self.server = Container("server", self.image, self.network, environment=environment, mounts=mounts)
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


class ContainerRoot(ContainerTests, unittest.TestCase):
    bin_dir = ""

    @classmethod
    def setUpClass(cls):
        cls.image = sandbox.hubbub_image()


class Archive(ContainerTests, DocumentationTests, unittest.TestCase):
    bin_dir = "/opt"

    @classmethod
    def setUpClass(cls):
        root = host().overlay(sandbox.SERVICES_ROOT)
        cls.documents = unpacked = root / "opt"
        run("tar", "-xf", artifact("hubbub-*-linux.tar.gz"), "--strip-components=1", "-C", unpacked)
        cls.manuals, cls.config = unpacked / "man", unpacked / "hubbubd.toml"
        cls.completions = [unpacked / name for name in ["bash/{}", "zsh/_{}", "fish/{}.fish"]]

        # A static glibc crashes if it loads this module of another version.
        assert "myhostname" in (root / "etc/nsswitch.conf").read_text()
        (root / CA_BUNDLE).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(host().ca, root / CA_BUNDLE)
        options = ["--config", "/opt/hubbubd.toml", "--listen", "0.0.0.0:7411", "--tls", "self-signed"]
        cls.image = Image(root, ["/opt/hubbubd", *options], {"HUBBUB_DATA_DIR": "/data", "HOME": "/root"})


class DebianPackage(PackageTests, DocumentationTests, unittest.TestCase):
    def prepare(self):
        self.root = host().overlay(os.environ["DEBIAN_ROOT"])
        self.data_dir = self.root / "var/lib/hubbub"
        self.data_dir.mkdir()
        self.config = self.root / "etc/hubbub/hubbubd.toml"

        share = self.root / "usr/share"
        self.manuals, self.documents = share / "man/man1", share / "doc/hubbub"
        completions = ["bash-completion/completions/{}", "zsh/vendor-completions/_{}", "fish/vendor_completions.d/{}.fish"]
        self.completions = [share / name for name in completions]

        shutil.copy(host().resolv_conf, self.root / "etc")
        shutil.copy(host().ca, self.root / "usr/local/share/ca-certificates/test.crt")
        self.namespace = self.network.attach("server")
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
        shutil.copy(package or artifact("hubbub_*.deb"), self.root / "root/hubbub.deb")
        self.exec("apt-get", "install", "--yes", "--reinstall", "--allow-downgrades", "/root/hubbub.deb")
        wait_until("the service", lambda: self.exec("hubbubd", "status"))

    def start(self, **options):
        if not self.config.exists():
            self.install()
            self.packaged_config = self.config.read_text()
        options |= {"listen": "0.0.0.0:7411", "tls": "self-signed", "base-url": self.url}
        self.config.write_text(self.packaged_config + "".join(f'{name} = "{value}"\n' for name, value in options.items()))
        self.exec("systemctl", "restart", "hubbubd")

    def stop(self):
        self.exec("systemctl", "stop", "hubbubd")
        self.assertEqual(self.exec("systemctl", "show", "--value", "--property=Result", "hubbubd"), "success\n")

    def test_reboot_reload_and_purge(self):
        self.install()
        self.hubbub("pub", "ops", "before the reboot")
        self.power_off()
        self.boot()
        self.assertIn("before the reboot", self.hubbub("history", "ops"))

        # The other tests prove little about the sandbox if this machine cannot enforce it.
        pid = self.exec("systemctl", "show", "--value", "--property=MainPID", "hubbubd").strip()
        self.assertIn("NoNewPrivs:\t1", self.exec("cat", f"/proc/{pid}/status"))
        self.assertRegex(self.exec("cat", f"/proc/{pid}/mountinfo"), r" / / ro\b")

        self.exec("systemctl", "reload", "hubbubd")
        self.exec("man", "-w", "hubbub", "hubbubd", "hubbub-route-add")
        self.assertEqual(self.exec("journalctl", "--quiet", "--identifier=hubbubd", "--priority=warning"), "")

        self.exec("apt-get", "purge", "--yes", "hubbub")
        self.assertFalse(self.data_dir.exists())

    def test_upgrade_of_package(self):
        """Upgrades from OLD_DEB, or else reinstalls the package."""
        self.install(os.environ.get("OLD_DEB"))
        self.add_admin()
        self.hubbub("pub", "ops", "before the upgrade")
        old_pid = self.query("servers")["servers"][0]["pid"]

        self.install()
        self.assertNotEqual(self.query("servers")["servers"][0]["pid"], old_pid)
        self.assertIn("before the upgrade", self.hubbub("history", "ops"))
        self.assertRegex(self.hubbub("account", "list"), r"(?m)^ann ")
