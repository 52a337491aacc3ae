"""One node under systemd, with the unit of the sdist."""

import pytest

from tests.hosts.host import install_unit, publish, receive, wait_until_serving

pytestmark = [pytest.mark.soak, pytest.mark.needs_qemu]

SETTINGS = "/etc/tallymq/node.toml"
MISSPELT = 'check_after = "10s"\n'
JOURNAL = "journalctl --boot --unit tallymqd --output cat"
# Prolongs the moment in which the program has no signal handlers yet.
SLOW_START = '#!/bin/sh\nsleep 3\nexec /opt/tallymq/bin/tallymqd "$@"\n'


@pytest.fixture(scope="module")
def installed(host):
    install_unit(host)
    return host


@pytest.fixture
def machine(installed):
    """The guest, with a stopped node that has no settings and no data."""
    installed.write(SETTINGS, "")
    use_programs(installed, "/opt/tallymq")
    yield installed
    installed.run(f"systemctl disable --now tallymqd; {JOURNAL}; rm -rf /var/lib/tallymq")
    installed.run("journalctl --rotate --vacuum-time=1us")


def use_programs(machine, folder):
    machine.run(f"ln -sf {folder}/bin/tallymqd /usr/local/bin/")


def unit_property(machine, name):
    return machine.run(f"systemctl show --value --property {name} tallymqd")


def restart(machine):
    machine.run("systemctl restart tallymqd")
    wait_until_serving(machine)


def expect_a_misspelt_setting_to_fail_the_restart(machine):
    machine.write(SETTINGS, MISSPELT)
    assert machine.attempt("systemctl restart tallymqd").returncode != 0
    machine.wait_until(f"""{JOURNAL} | grep "unknown key 'check_after'" """)


def test_a_misspelt_setting_fails_the_restart_and_the_node_returns_once_it_is_corrected(machine):
    restart(machine)
    expect_a_misspelt_setting_to_fail_the_restart(machine)
    machine.write(SETTINGS, "")
    wait_until_serving(machine)


def test_a_reload_right_after_the_start_leaves_a_node_that_serves(machine):
    machine.run("systemctl start tallymqd; systemctl reload tallymqd")
    wait_until_serving(machine)
    assert unit_property(machine, "ActiveState") == "active"


def test_systemd_restarts_a_node_that_a_reload_ends_before_python_has_started(machine):
    machine.run("mkdir -p /opt/slow/bin; install /dev/null /opt/slow/bin/tallymqd")
    machine.write("/opt/slow/bin/tallymqd", SLOW_START)
    use_programs(machine, "/opt/slow")
    machine.run("systemctl start tallymqd; systemctl reload tallymqd")
    wait_until_serving(machine)
    assert unit_property(machine, "NRestarts") == "1"


def test_a_reload_during_the_imports_is_ignored_and_a_stop_is_clean(machine):
    machine.run("""
        systemctl start tallymqd
        pid=$(systemctl show --value --property MainPID tallymqd)
        until grep --quiet site-packages /proc/$pid/maps; do test -e /proc/$pid; sleep 0.01; done
        systemctl reload tallymqd
    """)
    wait_until_serving(machine)
    assert unit_property(machine, "NRestarts") == "0"
    machine.run("systemctl stop tallymqd")
    assert unit_property(machine, "Result") == "success"


def test_a_node_whose_address_is_missing_at_boot_says_so_and_starts_once_it_is_there(machine):
    machine.write(SETTINGS, 'listen = "10.77.0.1:7070"\ninsecure = true\n')
    machine.run("systemctl enable tallymqd")
    machine.reboot()
    # Until the address comes, the node cannot tell it from a mistyped one.
    machine.wait_until("(($(systemctl show --value --property NRestarts tallymqd) > 0))")
    assert "cannot listen on 10.77.0.1:7070" in machine.run(JOURNAL)
    machine.run("ip address add 10.77.0.1/32 dev lo")
    wait_until_serving(machine)


def test_the_unit_also_runs_the_latest_release_after_going_back_to_it(machine):
    machine.write(SETTINGS, "hold_upgrades = true\n")
    use_programs(machine, "/opt/previous")
    restart(machine)
    use_programs(machine, "/opt/tallymq")
    restart(machine)
    publish(machine, "orders", "first-order")
    use_programs(machine, "/opt/previous")
    restart(machine)
    assert receive(machine, "orders") == "first-order"
    expect_a_misspelt_setting_to_fail_the_restart(machine)
