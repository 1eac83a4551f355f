"""`raftcluster.ssh` at a real sshd: host keys, passwords, sudo, files, and `examine` after a product's installation."""

import sys
from collections.abc import Iterator

import pytest

from tests.e2e.daemons import ssh
from tests.e2e.site import KEYS, USER, SshSite, bare
from tests.e2e.ssh_programs import run


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SshSite]:
    with bare(tmp_path_factory.mktemp("connection"), 1, 1) as found:
        yield found


def test_files_and_commands_work_with_a_password_and_sudo(site: SshSite) -> None:
    run(
        site,
        f"""
        content = os.urandom(3_000_000)
        Path("/root/a file").write_bytes(content)
        os.chmod("/root/a file", 0o640)
        with raftcluster.ssh("mx1.test", by_password, password=password) as host:
            copy = host.put("/root/a file")
            assert copy == "/home/{USER}/a file"
            assert host.run(["sha256sum", copy]).stdout.split()[0] == hashlib.sha256(content).hexdigest()
            assert "Permission denied" in failure(host.put, "/root/a file", "/etc/gateway")
            assert host.put("/root/a file", "/etc/gateway", root=True) == "/etc/gateway"
            assert host.run(["stat", "-c", "%U %a", copy, "/etc/gateway"]).stdout == "{USER} 640\\nroot 640\\n"
            assert host.run("id -un; cat", root=True, stdin="input").stdout == "root\\ninput"
            assert password not in host.run("cat /proc/[0-9]*/cmdline /proc/*/environ", root=True, check=False).stdout
            assert failure(host.run, "echo broken >&2; exit 3") == "PushFailed: mx1.test: broken"
            assert host.run("exit 3", check=False).returncode == 3
            assert failure(host.put, "/root/none").startswith("Refusal: none cannot be read")
            assert failure(host.run, []).startswith("Rejected")
        """,
    )


def test_folder_is_copied_with_all_that_it_holds(site: SshSite) -> None:
    run(
        site,
        f"""
        Path("/root/release/wheels").mkdir(0o750, parents=True)
        Path("/root/release/wheels/a b.whl").write_text("wheel")
        with raftcluster.ssh("mx1.test", by_password, password=password) as host:
            assert host.put("/root/release") == host.put("/root/release/") == "/home/{USER}/release"
            assert host.run("stat -c %a release/wheels; cat release/wheels/*").stdout == "750\\nwheel"
            host.run(["mkdir", "/tmp/release"])
            assert "File exists" in failure(host.put, "/root/release", "/tmp", root=True)
            Path("/root/release/loop").symlink_to(".")
            assert failure(host.put, "/root/release").startswith("Refusal: loop cannot be read")
        """,
    )


def test_folder_of_many_files_takes_one_login(site: SshSite) -> None:
    run(
        site,
        """
        import subprocess

        names = ["empty", "-n", "100%\\\\n", "line break\\n", "grüße", "a/b/c", *map(str, range(20))]
        for number, name in enumerate(names):
            file = Path("/root/many", name)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(os.urandom(number * 9_999))
            file.chmod(0o755 if number % 2 else 0o640)
        Path("/root/many/unused").mkdir()
        listing = "cd many; (find . -exec stat -c '%a %n' {} +; find . -type f -exec sha256sum {} +) | sort | cksum"
        listing = f"export LC_ALL=C; {listing}"
        programs = []
        sys.addaudithook(lambda event, arguments: event == "subprocess.Popen" and programs.append(arguments[0]))
        with raftcluster.ssh("mx1.test", by_password, password=password) as host:
            programs.clear()
            host.put("/root/many")
            assert len(programs) == 1, programs
            assert host.run(listing).stdout == subprocess.check_output(listing, shell=True, cwd="/root", text=True)
        """,
    )


def test_one_login_has_the_password_and_the_acceptance_for_every_call(site: SshSite) -> None:
    run(
        site,
        """
        def first_contact(name):
            return replace(by_password, known_hosts=Path(name), password=password, accept=lambda host, keys: keys)

        report = raftcluster.examine(["mx1.test"], login=first_contact("/root/examine"))
        outcomes = {row.check.name: row.outcome for row in report.rows}
        assert [outcomes[name] for name in ("SSH", "PRIVILEGE")] == ["passed"] * 2, report.rows
        assert raftcluster.browse(["mx1.test"], login=first_contact("/root/browse")).hosts[0].failure is None
        assert raftcluster.uninstall(["mx1.test"], raftcluster.Way(first_contact("/root/way"))).error is None
        with raftcluster.ssh("mx1.test", first_contact("/root/ssh")) as host:
            assert host.run(["id", "-un"], root=True).stdout == "root\\n"
        print(first_contact("/root/ssh"))
        """,
    )


def test_root_needs_the_password_that_sudo_asks_for(site: SshSite) -> None:
    site.machines[0].write(f"/home/{USER}/.ssh/authorized_keys", (site.folder / "id.pub").read_text(), "644")
    run(
        site,
        f"""
        with raftcluster.ssh("{USER}@mx1.test", as_root) as host:
            assert host.run(["id", "-un"]).stdout == "{USER}\\n"
            assert failure(host.run, "true", root=True).endswith("cannot become root: sudo asks for a password")
        """,
    )


@pytest.fixture
def sudoers(site: SshSite) -> Iterator[str]:
    """The path of a file of rules that override the account's full sudo with a password."""
    yield "/etc/sudoers.d/test"
    site.machines[0].output_of("rm", "-rf", "/etc/sudoers.d/test", "/run/sudo/ts")


def test_command_never_gets_the_password_whatever_sudo_decides(site: SshSite, sudoers: str) -> None:
    run(
        site,
        f"""
        from itertools import combinations

        programs = ["/usr/bin/true", "/usr/bin/cat", "/usr/bin/sh"]
        exempt = [", ".join(chosen) for count in (1, 2, 3) for chosen in combinations(programs, count)]
        rules = [f"{USER} ALL=(root) NOPASSWD: {{each}}" for each in [*exempt, "ALL", "/usr/bin/sh *cat"]]
        rules += ["{USER} ALL=(root) NOPASSWD: ALL, PASSWD: /usr/bin/cat", "Defaults timestamp_timeout=0"]
        text = "\\nfirst\\n\\nlast"
        with raftcluster.ssh("mx1.test", as_root) as admin:
            for rule in rules:
                admin.run(["tee", "{sudoers}"], stdin=rule + "\\n")
                with raftcluster.ssh("mx1.test", by_password, password=password) as host:
                    assert host.run(["cat"], root=True, stdin=text).stdout == text, rule
                    assert host.run("id -un; cat", root=True, stdin=text).stdout == "root\\n" + text, rule
        """,
    )


def test_command_never_gets_the_password_when_sudo_changes_its_mind(site: SshSite, sudoers: str) -> None:
    run(
        site,
        f"""
        with raftcluster.ssh("mx1.test", by_password, password=password + "\\r\\n") as host:
            host.run(["tee", "{sudoers}"], root=True, stdin="{USER} ALL=(root) NOPASSWD: ALL\\n")
            assert host.run(["cat"], root=True, stdin="input").stdout == "input"
            host.run(["tee", "{sudoers}"], root=True, stdin="Defaults timestamp_type=global\\n")

        with raftcluster.ssh("mx1.test", by_password, password=password) as host:
            host.run(["sudo", "-S", "-v"], stdin=password + "\\n")
            assert host.run(["cat"], root=True, stdin="cached").stdout == "cached"
            host.run(["sudo", "-K"])
            assert host.run(["cat"], root=True, stdin="expired").stdout == "expired"
        """,
    )


def test_account_without_a_root_shell_runs_only_programs_that_need_no_password(site: SshSite, sudoers: str) -> None:
    run(
        site,
        f"""
        with raftcluster.ssh("mx1.test", as_root) as admin:
            admin.run(["tee", "{sudoers}"], stdin="{USER} ALL=(root) NOPASSWD: ALL, !/usr/bin/sh\\n")
            with raftcluster.ssh("mx1.test", by_password, password=password) as host:
                assert host.run(["cat"], root=True, stdin="input").stdout == "input"
            admin.run(["tee", "{sudoers}"], stdin="{USER} ALL=(root) ALL, !/usr/bin/sh\\n")
            with raftcluster.ssh("mx1.test", by_password, password=password) as host:
                assert failure(host.run, ["cat"], root=True).startswith("MissingPrivilege")
        """,
    )


def test_jump_host_does_not_get_the_password(site: SshSite) -> None:
    jump = f"Host jump\nHostName mx1.test\nUserKnownHostsFile {KEYS}/known_hosts\n"
    run(
        site,
        f"""
        config = Path("/root/.ssh/config")
        config.parent.mkdir(exist_ok=True)
        try:
            # It is the same account, so the login would succeed if the jump host were told the password.
            config.write_text("Host mx1.test\\nProxyJump {USER}@jump\\n" + {jump!r})
            assert "at its jump host" in failure(log_in, "mx1.test", by_password, password=password)
            config.write_text("Host mx1.test\\nProxyJump root@jump\\n" + {jump!r} + "IdentityFile {KEYS}/id")
            log_in("mx1.test", by_password, password=password)
        finally:
            config.unlink()
        """,
    )


def test_replaced_file_keeps_its_owner_and_opens_to_nobody_new(site: SshSite) -> None:
    run(
        site,
        """
        import struct

        entries = [(1, 6, 0), (2, 4, 4321), (4, 0, 0), (16, 4, 0), (32, 0, 0)]  # One user may read, but not the group.
        acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *each) for each in entries)
        local = Path("/root/new-content")
        local.write_text("new")
        with raftcluster.ssh("mx1.test", as_root) as host:
            def replaced(path, old_mode, local_mode):
                host.run(f"install -o nobody -g mail -m {old_mode:o} /dev/null {path}")
                local.chmod(local_mode)
                host.put(local, path)
                return host.run(f"stat -c '%U:%G %a' {path}; cat {path}").stdout.split()

            for old, new in [(0o600, 0o644), (0o644, 0o600), (0o440, 0o644), (0o750, 0o755)]:
                assert replaced("/etc/kept", old, new) == ["nobody:mail", f"{old & new:o}", "new"]
            assert replaced("/tmp/planted", 0o666, 0o600) == ["root:root", "600", "new"]

            local.chmod(0o644)
            attribute = "'/etc/kept', 'system.posix_acl_access'"
            host.run([sys.executable, "-c", f"import os; os.setxattr({attribute}, {acl})"])
            show = [sys.executable, "-c", f"import os; print(os.getxattr({attribute}))"]
            before = host.run(show).stdout
            host.put(local, "/etc/kept")
            assert host.run(show).stdout == before

        with raftcluster.ssh("mx1.test", by_password, password=password) as host:
            host.run("install -m 400 /dev/null own")
            assert host.run(["stat", "-c", "%a %s", host.put(local, "own")]).stdout == "400 3\\n"
            host.put(local, "foreign", root=True)
            assert "would lose its owner" in failure(host.put, local, "foreign")
            assert ".put." not in host.run("ls -A . /etc /tmp").stdout
        """,
    )


def test_error_says_that_nothing_ran_only_if_the_login_failed(site: SshSite) -> None:
    run(
        site,
        """
        known_hosts = Path("/root/forgotten")
        known_hosts.write_text(as_root.known_hosts.read_text())
        with raftcluster.ssh("mx1.test", replace(as_root, known_hosts=known_hosts)) as host:
            assert failure(host.run, "sleep 20", deadline=1).startswith("OutcomeUnknown")
            assert failure(host.run, ["yes"]).startswith("OutcomeUnknown")
            end_session = "p=$$; until grep -q sshd /proc/$p/comm; do p=$(cut -d' ' -f4 /proc/$p/stat); done; kill $p"
            lost = failure(host.run, f"echo 'ssh: connect to host' >&2; sleep 1; {end_session}; sleep 5")
            assert lost.startswith("OutcomeUnknown"), lost
            assert failure(host.run, r"printf 'a\\033[2Jb' >&2; exit 1") == "PushFailed: mx1.test: a?[2Jb"
            known_hosts.write_text("")
            assert failure(host.run, ["true"]).startswith("SshFailed")
        """,
    )


def test_unknown_key_needs_acceptance_and_a_changed_key_is_refused(site: SshSite) -> None:
    site.admin.write("/root/changed", f"mx1.test {ssh.key(site.folder / 'other')}")
    run(
        site,
        """
        first_contact = replace(as_root, known_hosts=Path("/root/new"))
        assert "Host key verification failed" in failure(log_in, "mx1.test", first_contact)
        log_in("mx1.test", first_contact, accept=lambda host, keys: keys)
        changed = replace(as_root, known_hosts=Path("/root/changed"))
        assert "HAS CHANGED" in failure(log_in, "mx1.test", changed, accept=lambda host, keys: keys)
        """,
    )
    assert site.admin.output_of("cat", "/root/new") == ssh.known(site.keys)


def test_deployment_logs_in_with_the_same_password_and_acceptance(site: SshSite) -> None:
    run(
        site,
        """
        first_contact = replace(by_password, known_hosts=Path("/root/deployment"))
        pushed = raftcluster.uninstall(["mx1.test"], raftcluster.Way(first_contact, password, lambda host, keys: keys))
        assert [row["undone"] for row in pushed.rows()] == [True], pushed
        """,
    )


def test_examine_accepts_standalone_hosts_of_a_product(site: SshSite) -> None:
    init = (
        "import raftcluster; "
        "raftcluster.init('/var/lib/gateway', cluster='g', node='mx', listen='127.0.0.1:9776', product='gateway/1')"
    )
    for machine in (site.machines[0], site.admin):
        machine.output_of(sys.executable, "-c", init)
    run(
        site,
        """
        report = raftcluster.examine(["mx1.test"], login=as_root, directory="/var/lib/gateway")
        outcomes = {row.check.name: row.outcome for row in report.rows}
        assert [outcomes[name] for name in ("INSTALLED", "INWARD", "OUTWARD")] == ["passed"] * 3, report.rows
        """,
    )
