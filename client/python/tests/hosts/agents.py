"""Datadog's tracer, which installs a handler for SIGTERM. It reports to a server of the test."""

import http.server
import signal
import threading

from nodes import PATIENCE, free_port

from .support import HostTest

OWN_HANDLER = "import signal; signal.signal(signal.SIGTERM, lambda *_: (print('mine'), app.stop()))\n"
TRACER = "import ddtrace.auto\n"
WORKER = """
import os, time, ddtrace, quorate
app = quorate.App()
@app.handler(quorate.Task(os.environ["HOST_PREFIX"], int, None, keep=3600))
def handler(job):
    print("begun")
    while app.health().reason != "the app is stopping":
        time.sleep(0.01)
    print("stopping")
    os.read(0, 1)
    ddtrace.tracer.trace("span-of-the-grace").finish()
app.run(quorate.Client(), grace=3600)
"""


class Collector(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.server.bodies.append(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"{}")

    do_PUT = do_GET = do_POST

    def log_message(self, *_: object) -> None:
        pass


class DatadogTest(HostTest):
    def stop_busy_worker(self, prelude: str) -> None:
        self.collector = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Collector)
        self.collector.bodies = []
        threading.Thread(target=self.collector.serve_forever, daemon=True).start()
        self.addCleanup(self.collector.server_close)
        self.addCleanup(self.collector.shutdown)
        self.q.publish(self.name, 1)
        self.start_python(
            prelude + WORKER,
            DD_TRACE_AGENT_URL=f"http://127.0.0.1:{self.collector.server_port}",
            DD_DOGSTATSD_URL=f"udp://127.0.0.1:{free_port()}",
            DD_CRASHTRACKING_ENABLED="false",
            DD_INSTRUMENTATION_TELEMETRY_ENABLED="false",
            DD_REMOTE_CONFIGURATION_ENABLED="false",
            # Only the exit sends the traces.
            DD_TRACE_WRITER_INTERVAL_SECONDS="3600",
        )
        self.wait_for("the job", lambda: "begun" in self.log())
        self.process.terminate()
        self.wait_for("the stop", lambda: "stopping" in self.log())

    def check_end_of_job(self) -> None:
        self.process.communicate(b"\n", PATIENCE)
        self.assertEqual((self.process.returncode, self.stored_messages(self.name)), (0, 0), self.log())

    def test_the_job_gets_its_grace_and_its_traces_are_sent(self) -> None:
        self.stop_busy_worker(TRACER)
        self.check_end_of_job()
        self.assertIn(b"span-of-the-grace", b"".join(self.collector.bodies))

    def test_a_later_sigterm_ends_the_process(self) -> None:
        self.stop_busy_worker(TRACER)
        self.wait_for("the end", lambda: self.process.terminate() or self.process.poll())
        self.assertEqual(self.process.returncode, -signal.SIGTERM)

    def test_a_handler_of_the_program_stays_in_charge_also_if_the_tracer_has_wrapped_it(self) -> None:
        for prelude in TRACER + OWN_HANDLER, OWN_HANDLER + TRACER:
            with self.subTest(prelude):
                self.stop_busy_worker(prelude)
                self.check_end_of_job()
                self.assertIn("mine", self.log())
