"""Tests for :mod:`pico.errors`."""

from __future__ import annotations

from errno import ECONNREFUSED

from OpenSSL.SSL import Error as TLSError
from OpenSSL.SSL import SysCallError
from service_identity import VerificationError
from service_identity.exceptions import DNSMismatch
from service_identity.hazmat import DNS_ID
from twisted.internet.error import ConnectError, ConnectionDone
from twisted.trial.unittest import SynchronousTestCase

from pico.errors import describe_error


class DescribeErrorTests(SynchronousTestCase):
    def test_errors_are_described_in_a_few_words(self) -> None:
        for error, expected in (
            (ConnectError(ECONNREFUSED), "connection refused"),
            (TLSError([("SSL routines", "", "certificate verify failed")]), "TLS: certificate verify failed"),
            (VerificationError(errors=[DNSMismatch(DNS_ID("example.com"))]), "TLS: DNSMismatch"),
            (SysCallError(-1, "Unexpected EOF"), "unexpected EOF"),
            (ConnectionDone(), "connection was closed cleanly"),
            (ValueError("Wrong value."), "wrong value"),
            (ValueError(), "valueError"),
        ):
            self.assertEqual(describe_error(error), expected)
