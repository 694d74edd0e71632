"""The version of this package, which is that of the Quorate release."""

__version__ = "0.9.0"
