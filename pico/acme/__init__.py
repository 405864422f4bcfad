"""Automatic certificates (ACME, RFC 8555).

Imports what is below ``acme`` in the import order. :class:`pico.acme.service.AutomaticCertificates` keeps the
certificates of a node, and shares them with other nodes through :mod:`~pico.acme.peers`.
:class:`pico.acme.authority.Authorities` orders them, and :mod:`pico.acme.dns` answers DNS queries. The modules
:mod:`~pico.acme.messages` and :mod:`~pico.acme.limits` are pure.
"""
