"""Tests make run in the current directory, with and without a terminal. scripts/e2e/docs/run calls it.

With CLOUD in the environment it runs only the outage on a terminal.
"""
import contextlib
import os
import pty
import re
import select
import signal
import socket
import subprocess
import termios
import time
import unittest

TIMEOUT = 90  # seconds
TOTAL = r"Total: ([1-9]\d*) published, \1 arrived in order, 0 missing, 0 duplicates"
stand_in_only = unittest.skipIf(os.environ.get("CLOUD"), "does not depend on the cloud")


def processes():
    """Returns the IDs of the processes that run a program in ./bin."""
    found = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            if os.readlink(f"/proc/{pid}/exe").startswith(os.getcwd() + "/bin/"):
                found.append(int(pid))
        except OSError:
            pass
    return found


class Playground(unittest.TestCase):
    def start(self, terminal):
        self.text = ""
        self.fd, child = pty.openpty() if terminal else os.pipe()
        self.mode = terminal and termios.tcgetattr(self.fd)
        command = ["setsid", "--ctty", "make", "run"] if terminal else ["setsid", "make", "run"]
        self.make = subprocess.Popen(command, stdin=child if terminal else subprocess.DEVNULL, stdout=child, stderr=child)
        os.close(child)

    def tearDown(self):
        for pid in processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.expect_nothing_left()

    def expect(self, pattern):
        deadline = time.monotonic() + TIMEOUT
        while not (match := re.search(pattern, self.text)):
            ready = select.select([self.fd], [], [], max(0, deadline - time.monotonic()))[0]
            try:
                data = ready and os.read(self.fd, 4096)
            except OSError:  # the terminal has no process left
                data = None
            self.assertTrue(data, f"no {pattern!r} in:\n{self.text[-2000:]}")
            self.text += data.decode()
        self.text = self.text[match.end():]
        return match

    def expect_drained(self):
        """Waits until all that was published so far has arrived. Newer readings always wait for their batch."""
        published = int(self.expect(r"link up +published (\d+) ")[1])
        deadline = time.monotonic() + TIMEOUT
        while int(self.expect(r"link up +published \d+ +buffered \d\d? +arrived (\d+)\D")[1]) < published:
            self.assertLess(time.monotonic(), deadline, "the backlog does not drain")

    def expect_nothing_left(self):
        self.make.wait(TIMEOUT)
        deadline = time.monotonic() + TIMEOUT
        while processes() and time.monotonic() < deadline:
            time.sleep(0.1)
        self.assertEqual(processes(), [])

    def test_space_cuts_and_restores_the_link(self):
        self.start(terminal=True)
        self.expect(r"arrived [1-9]")
        status = subprocess.run(["bin/wayside", "status"], capture_output=True, text=True)
        self.assertRegex(status.stdout, r"health +healthy")
        os.write(self.fd, b" ")
        arrived = self.expect(r"link CUT +published \d+ +buffered ([89]\d|\d\d\d) +arrived (\d+)\D")[2]
        self.expect(rf"link CUT +published \d+ +buffered (1[4-9]\d|[2-9]\d\d) +arrived {arrived}\D")
        os.write(self.fd, b" ")
        self.expect_drained()
        os.write(self.fd, b" ")
        self.expect(r"link CUT +published \d+ +buffered [1-9]")
        os.write(self.fd, b"\x03\x03")  # Ctrl-C twice, during an outage
        self.expect(TOTAL)
        self.expect_nothing_left()
        self.assertEqual(termios.tcgetattr(self.fd), self.mode)

    @stand_in_only
    def test_without_a_terminal_there_is_one_outage(self):
        with socket.create_server(("127.0.0.1", 8080)):
            self.start(terminal=False)
            self.expect(r"stand-in(.|\n)*Port 8080 is in use")
        self.expect(r"link CUT +published \d+ +buffered ([6-9]\d|\d\d\d)")
        second = subprocess.run(["make", "run"], capture_output=True, text=True, timeout=TIMEOUT)
        self.assertIn("already running", second.stderr)
        self.expect_drained()
        self.make.terminate()
        self.expect(TOTAL)
        self.expect_nothing_left()

    @stand_in_only
    def test_a_closed_terminal_leaves_no_process(self):
        self.start(terminal=True)
        self.expect(r"arrived [1-9]")
        os.close(self.fd)
        self.expect_nothing_left()

    @stand_in_only
    def test_a_killed_run_leaves_no_process_and_the_next_sends_its_backlog(self):
        self.start(terminal=True)
        self.expect(r"arrived [1-9]")
        os.write(self.fd, b" ")
        self.expect(r"link CUT +published \d+ +buffered [1-9]\d\d")  # more than expect_drained accepts
        os.killpg(self.make.pid, signal.SIGKILL)
        self.expect_nothing_left()
        self.start(terminal=True)
        self.expect(r"arrived [1-9]")
        self.expect_drained()
        self.make.terminate()
        self.expect(TOTAL)
        self.expect_nothing_left()


subprocess.run(["scripts/dev/playground", "--build"], check=True)
unittest.main()
