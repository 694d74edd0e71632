"""One order passes through all languages."""

from http import HTTPStatus

from .stage import Stage


class Languages(Stage):
    def share_an_order(self, first: str, second: str, third: str) -> None:
        self.open_shop(size=1)
        self.bank.incidents["charge"] = lambda: HTTPStatus.BAD_GATEWAY
        kills = self.start_worker(second, "orders"), self.start_worker(third, "payments")
        self.start_worker(first, "fees")
        self.assertIs(self.ask(first, "submit"), False)
        self.until_waiting()
        self.assertIs(self.ask(first, "approve"), True)
        self.remove_dead_payment()

        # Other languages go on with the stored entries, and must derive the same keys.
        for kill in kills:
            kill()
        self.start_worker(third, "orders")
        self.start_worker(second, "payments")
        self.assertIs(self.ask(first, "retry"), True)
        self.until_done("orders")
        self.until_done("fees")
        self.assert_paid_once(charge=2, fee=2)

        order = self.cluster.call("QFIND", "{shop}orders", "order:7")
        self.assertEqual(self.cluster.call("DEL", f"{{shop}}orders:result:{order}"), 1)
        self.assertIs(self.ask(first, "check"), True)

    def test_python_submits(self) -> None:
        self.share_an_order("python", "typescript", "go")

    def test_typescript_submits(self) -> None:
        self.share_an_order("typescript", "go", "python")

    def test_go_submits(self) -> None:
        self.share_an_order("go", "python", "typescript")
