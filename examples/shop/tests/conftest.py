"""Each test has a real node. Run `pytest`, with quorate-server in PATH."""

import pytest
from fastapi.testclient import TestClient

import shop.web


@pytest.fixture
def q(quorate_node):
    quorate_node.attach(shop.web.q)
    return shop.web.q


@pytest.fixture
def web(q):
    return TestClient(shop.web.api)
