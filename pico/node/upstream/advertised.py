"""The ports at which clients reach a node, as agents and operators are told them."""

from __future__ import annotations


class AdvertisedPorts:
    """The numbers of the ports for clients, which may be known only once the ports are bound.

    :ivar public: the port of ``proxy.public_url``; 0 if clients connect to the proxy port directly.
    :ivar is_secure: whether clients use TLS.
    :ivar http: the port at which clients reach HTTP endpoints; 0 while it is not known.
    :ivar passthrough: the port at which clients reach TLS passthrough endpoints; 0 if there is none.
    """

    def __init__(self, public: int = 0, *, is_secure: bool = False) -> None:
        self.public = public
        self.is_secure = is_secure
        self.http = public
        self.passthrough = 0

    def bound(self, proxy: int, passthrough: int | None) -> None:
        """Record the numbers of the bound ports.

        :param passthrough: ``None`` if TLS passthrough shares the proxy port.
        """
        self.http = self.public or proxy
        self.passthrough = self.http if passthrough is None else passthrough
