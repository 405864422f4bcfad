"""Obtains and renews TLS certificates automatically with ACME (RFC 8555).

Start with :class:`pico.node.acme.service.AutomaticCertificates`, which keeps the certificates of a node and shares them
with other nodes through :mod:`~pico.node.acme.peers` and :mod:`~pico.node.acme.copies`.
:class:`pico.node.acme.authority.Authorities` orders them from a certificate authority (CA), and
:mod:`pico.node.acme.dns` answers DNS challenges. :mod:`~pico.node.acme.messages` and :mod:`~pico.node.acme.limits`
perform no I/O. The package imports only packages that are below ``acme`` in the import order.
"""
