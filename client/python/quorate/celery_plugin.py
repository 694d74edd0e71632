"""Tells kombu about `quorate://`, so that programs such as Airflow and Flower need no import.

kombu has no entry point for transports, and version 5.7 refuses the path of a class in a URL. But
it loads the entry points for serializers, so `pyproject.toml` lists this module as one of them.

Invariant: this module imports neither Celery nor `quorate.celery`. kombu is only half imported when
it loads this module, and an error here would stop every program that uses kombu.
"""

from kombu.transport import TRANSPORT_ALIASES

__all__: list[str] = []

for _scheme in ("quorate", "quorates"):
    TRANSPORT_ALIASES.setdefault(_scheme, "quorate.celery:Transport")

# The arguments of `kombu.serialization.register`. Without an encoder and a decoder, kombu neither
# writes nor accepts this type.
NO_SERIALIZER = (None, None, "application/x-quorate-unused")
