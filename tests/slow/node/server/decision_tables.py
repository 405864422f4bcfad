"""The expected results of :mod:`tests.slow.node.server.test_decisions`. Each row is an entry point."""

# ruff: noqa: E501 - the rows of the tables

#: For each protection, the outcome with each credential: ``ok``, a status, or ``-`` for a connection that is dropped.
#: The tokens in the columns endpoint, tenant and right are valid, but for another endpoint, tenant or right.
#: The next tokens are for several tenants: a list with acme, all tenants, and a list without acme, each sent with the
#: name acme; and all tenants without a name, which only a host of the tenant can replace.
#:
#: The last three columns say what happens to an open connection when its token is revoked with the command, is listed
#: in ``revoked_tokens``, or expires. A dot means that the token opens no connection.
TABLES = {
    "public": """
entry         none  valid  expired  revoked  endpoint  tenant  right  forged  oauth  password  login  listed  all  unlisted  unnamed  revoke  reload  expiry
events        ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
download      ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
upload        ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
long-poll     ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
websocket     ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
by-header     502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      stays   stays   stays
tcp-agent     ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
forward-tcp   502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      ends    ends    ends
forward-host  ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
forward-udp   ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
shared-http   502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      stays   stays   stays
shared-tcp    502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      ends    ends    ends
ssh           401   ok     401      401      401       502     401    401     401    401       401    ok      ok   401       401      ends    ends    ends
tcp-port      ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
udp-port      ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
passthrough   ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
""",
    "private": """
entry         none  valid  expired  revoked  endpoint  tenant  right  forged  oauth  password  login  listed  all  unlisted  unnamed  revoke  reload  expiry
events        502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    ends
download      502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    stays
upload        502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    stays
long-poll     502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    stays
websocket     502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    ends
by-header     502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      ends    ends    ends
tcp-agent     502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    ends
forward-tcp   502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      ends    ends    ends
forward-host  502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    ends
forward-udp   502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    ends
shared-http   502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      ends    ends    ends
shared-tcp    502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      ends    ends    ends
ssh           401   ok     401      401      401       502     401    401     401    401       401    ok      ok   401       401      ends    ends    ends
tcp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
udp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
passthrough   -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
""",
    "required": """
entry         none  valid  expired  revoked  endpoint  tenant  right  forged  oauth  password  login  listed  all  unlisted  unnamed  revoke  reload  expiry
events        401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       stays   stays   stays
download      401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       stays   stays   stays
upload        401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       ends    ends    stays
long-poll     401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       stays   stays   stays
websocket     401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       ends    ends    ends
by-header     401   ok     401      401      401       502     401    401     401    401       401    ok      ok   401       401      stays   stays   stays
tcp-agent     401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       stays   stays   stays
forward-tcp   401   ok     401      401      401       502     401    401     401    401       401    ok      ok   401       401      ends    ends    ends
forward-host  401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       ends    ends    ends
forward-udp   401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       ends    ends    ends
shared-http   401   ok     401      401      401       502     401    401     401    401       401    ok      ok   401       401      stays   stays   stays
shared-tcp    401   ok     401      401      401       502     401    401     401    401       401    ok      ok   401       401      ends    ends    ends
ssh           401   ok     401      401      401       502     401    401     401    401       401    ok      ok   401       401      ends    ends    ends
tcp-port      ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
udp-port      ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
passthrough   ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
""",
    "oauth": """
entry         none  valid  expired  revoked  endpoint  tenant  right  forged  oauth  password  login  listed  all  unlisted  unnamed  revoke  reload  expiry
events        401   401    401      401      401       401     401    401     ok     401       401    401     401  401       401      stays   stays   stays
download      401   401    401      401      401       401     401    401     ok     401       401    401     401  401       401      stays   stays   stays
upload        401   401    401      401      401       401     401    401     ok     401       401    401     401  401       401      ends    ends    stays
long-poll     401   401    401      401      401       401     401    401     ok     401       401    401     401  401       401      stays   stays   stays
websocket     401   401    401      401      401       401     401    401     ok     401       401    401     401  401       401      ends    ends    ends
by-header     502   401    401      401      502       502     502    502     502    502       502    401     401  401       401      .       .       .
tcp-agent     401   401    401      401      401       401     401    401     ok     401       401    401     401  401       401      stays   stays   stays
forward-tcp   502   403    401      401      502       502     502    502     502    502       502    403     403  401       401      .       .       .
forward-host  403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
forward-udp   403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
shared-http   502   401    401      401      502       502     502    502     502    502       502    401     401  401       401      .       .       .
shared-tcp    502   403    401      401      502       502     502    502     502    502       502    403     403  401       401      .       .       .
ssh           401   403    401      401      401       502     401    401     401    401       401    403     403  401       401      .       .       .
tcp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
udp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
passthrough   -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
""",
    "list": """
entry         none  valid  expired  revoked  endpoint  tenant  right  forged  oauth  password  login  listed  all  unlisted  unnamed  revoke  reload  expiry
events        ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
download      ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
upload        ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
long-poll     ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
websocket     ok    ok     ok       ok       ok        ok      ok     ok      ok     ok        ok     ok      ok   ok        ok       stays   stays   stays
by-header     502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      stays   stays   stays
tcp-agent     403   ok     403      403      403       403     403    403     403    403       403    ok      ok   403       ok       stays   stays   stays
forward-tcp   502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      ends    ends    ends
forward-host  403   ok     403      403      403       403     403    403     403    403       403    ok      ok   403       ok       ends    ends    ends
forward-udp   403   ok     403      403      403       403     403    403     403    403       403    ok      ok   403       ok       ends    ends    ends
shared-http   502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      stays   stays   stays
shared-tcp    502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      ends    ends    ends
ssh           401   ok     401      401      401       502     401    401     401    401       401    ok      ok   401       401      ends    ends    ends
tcp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
udp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
passthrough   -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
""",
    "deny": """
entry         none  valid  expired  revoked  endpoint  tenant  right  forged  oauth  password  login  listed  all  unlisted  unnamed  revoke  reload  expiry
events        403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
download      403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
upload        403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
long-poll     403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
websocket     403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
by-header     502   403    401      401      502       502     502    502     502    502       502    403     403  401       401      .       .       .
tcp-agent     403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
forward-tcp   403   403    401      401      403       403     502    403     403    403       403    403     403  401       401      .       .       .
forward-host  403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
forward-udp   403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
shared-http   502   403    401      401      502       502     502    502     502    502       502    403     403  401       401      .       .       .
shared-tcp    403   403    401      401      403       403     502    403     403    403       403    403     403  401       401      .       .       .
ssh           401   403    401      401      401       403     401    401     401    401       401    403     403  401       401      .       .       .
tcp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
udp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
passthrough   -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
""",
    "token": """
entry         none  valid  expired  revoked  endpoint  tenant  right  forged  oauth  password  login  listed  all  unlisted  unnamed  revoke  reload  expiry
events        401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       stays   stays   stays
download      401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       stays   stays   stays
upload        401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       ends    ends    stays
long-poll     401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       stays   stays   stays
websocket     401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       ends    ends    ends
by-header     502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      stays   stays   stays
tcp-agent     401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       stays   stays   stays
forward-tcp   403   ok     401      401      403       502     502    403     403    403       403    ok      ok   401       401      ends    ends    ends
forward-host  403   ok     403      403      403       403     403    403     403    403       403    ok      ok   403       ok       ends    ends    ends
forward-udp   403   ok     403      403      403       403     403    403     403    403       403    ok      ok   403       ok       ends    ends    ends
shared-http   502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      stays   stays   stays
shared-tcp    403   ok     401      401      403       502     502    403     403    403       403    ok      ok   401       401      ends    ends    ends
ssh           401   ok     401      401      401       502     401    401     401    401       401    ok      ok   401       401      ends    ends    ends
tcp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
udp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
passthrough   -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
""",
    "password": """
entry         none  valid  expired  revoked  endpoint  tenant  right  forged  oauth  password  login  listed  all  unlisted  unnamed  revoke  reload  expiry
events        401   401    401      401      401       401     401    401     401    ok        401    401     401  401       401      .       .       .
download      401   401    401      401      401       401     401    401     401    ok        401    401     401  401       401      .       .       .
upload        401   401    401      401      401       401     401    401     401    ok        401    401     401  401       401      .       .       .
long-poll     401   401    401      401      401       401     401    401     401    ok        401    401     401  401       401      .       .       .
websocket     401   401    401      401      401       401     401    401     401    ok        401    401     401  401       401      .       .       .
by-header     502   401    401      401      502       502     502    502     502    502       502    401     401  401       401      .       .       .
tcp-agent     401   401    401      401      401       401     401    401     401    ok        401    401     401  401       401      .       .       .
forward-tcp   403   403    401      401      403       403     502    403     403    403       403    403     403  401       401      .       .       .
forward-host  403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
forward-udp   403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
shared-http   502   401    401      401      502       502     502    502     502    502       502    401     401  401       401      .       .       .
shared-tcp    403   403    401      401      403       403     502    403     403    403       403    403     403  401       401      .       .       .
ssh           401   403    401      401      401       403     401    401     401    401       401    403     403  401       401      .       .       .
tcp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
udp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
passthrough   -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
""",
    "login": """
entry         none  valid  expired  revoked  endpoint  tenant  right  forged  oauth  password  login  listed  all  unlisted  unnamed  revoke  reload  expiry
events        401   401    401      401      401       401     401    401     401    401       ok     401     401  401       401      .       .       .
download      401   401    401      401      401       401     401    401     401    401       ok     401     401  401       401      .       .       .
upload        401   401    401      401      401       401     401    401     401    401       ok     401     401  401       401      .       .       .
long-poll     401   401    401      401      401       401     401    401     401    401       ok     401     401  401       401      .       .       .
websocket     401   401    401      401      401       401     401    401     401    401       ok     401     401  401       401      .       .       .
by-header     502   401    401      401      502       502     502    502     502    502       502    401     401  401       401      .       .       .
tcp-agent     401   401    401      401      401       401     401    401     401    401       401    401     401  401       401      .       .       .
forward-tcp   403   403    401      401      403       403     502    403     403    403       403    403     403  401       401      .       .       .
forward-host  403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
forward-udp   403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
shared-http   502   401    401      401      502       502     502    502     502    502       502    401     401  401       401      .       .       .
shared-tcp    403   403    401      401      403       403     502    403     403    403       403    403     403  401       401      .       .       .
ssh           401   403    401      401      401       403     401    401     401    401       401    403     403  401       401      .       .       .
tcp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
udp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
passthrough   -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
""",
    "private+required": """
entry         none  valid  expired  revoked  endpoint  tenant  right  forged  oauth  password  login  listed  all  unlisted  unnamed  revoke  reload  expiry
events        401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       ends    ends    ends
download      401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       ends    ends    stays
upload        401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       ends    ends    stays
long-poll     401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       ends    ends    stays
websocket     401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       ends    ends    ends
by-header     401   ok     401      401      401       502     401    401     401    401       401    ok      ok   401       401      ends    ends    ends
tcp-agent     401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       ends    ends    ends
forward-tcp   401   ok     401      401      401       502     401    401     401    401       401    ok      ok   401       401      ends    ends    ends
forward-host  401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       ends    ends    ends
forward-udp   401   ok     401      401      401       401     401    401     401    401       401    ok      ok   401       ok       ends    ends    ends
shared-http   401   ok     401      401      401       502     401    401     401    401       401    ok      ok   401       401      ends    ends    ends
shared-tcp    401   ok     401      401      401       502     401    401     401    401       401    ok      ok   401       401      ends    ends    ends
ssh           401   ok     401      401      401       502     401    401     401    401       401    ok      ok   401       401      ends    ends    ends
tcp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
udp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
passthrough   -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
""",
    "private+list": """
entry         none  valid  expired  revoked  endpoint  tenant  right  forged  oauth  password  login  listed  all  unlisted  unnamed  revoke  reload  expiry
events        502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    ends
download      502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    stays
upload        502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    stays
long-poll     502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    stays
websocket     502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    ends
by-header     502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      ends    ends    ends
tcp-agent     502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    ends
forward-tcp   502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      ends    ends    ends
forward-host  502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    ends
forward-udp   502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    ends
shared-http   502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      ends    ends    ends
shared-tcp    502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      ends    ends    ends
ssh           401   ok     401      401      401       502     401    401     401    401       401    ok      ok   401       401      ends    ends    ends
tcp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
udp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
passthrough   -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
""",
    "private+token": """
entry         none  valid  expired  revoked  endpoint  tenant  right  forged  oauth  password  login  listed  all  unlisted  unnamed  revoke  reload  expiry
events        502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    ends
download      502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    stays
upload        502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    stays
long-poll     502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    stays
websocket     502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    ends
by-header     502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      ends    ends    ends
tcp-agent     502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       ok       ends    ends    ends
forward-tcp   403   ok     401      401      403       502     502    403     403    403       403    ok      ok   401       401      ends    ends    ends
forward-host  403   ok     403      403      403       403     403    403     403    403       403    ok      ok   403       ok       ends    ends    ends
forward-udp   403   ok     403      403      403       403     403    403     403    403       403    ok      ok   403       ok       ends    ends    ends
shared-http   502   ok     401      401      502       502     502    502     502    502       502    ok      ok   401       401      ends    ends    ends
shared-tcp    403   ok     401      401      403       502     502    403     403    403       403    ok      ok   401       401      ends    ends    ends
ssh           401   ok     401      401      401       502     401    401     401    401       401    ok      ok   401       401      ends    ends    ends
tcp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
udp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
passthrough   -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
""",
    "private+deny": """
entry         none  valid  expired  revoked  endpoint  tenant  right  forged  oauth  password  login  listed  all  unlisted  unnamed  revoke  reload  expiry
events        502   403    401      401      502       502     502    502     502    502       502    403     403  401       403      .       .       .
download      502   403    401      401      502       502     502    502     502    502       502    403     403  401       403      .       .       .
upload        502   403    401      401      502       502     502    502     502    502       502    403     403  401       403      .       .       .
long-poll     502   403    401      401      502       502     502    502     502    502       502    403     403  401       403      .       .       .
websocket     502   403    401      401      502       502     502    502     502    502       502    403     403  401       403      .       .       .
by-header     502   403    401      401      502       502     502    502     502    502       502    403     403  401       401      .       .       .
tcp-agent     502   403    401      401      502       502     502    502     502    502       502    403     403  401       403      .       .       .
forward-tcp   403   403    401      401      403       403     502    403     403    403       403    403     403  401       401      .       .       .
forward-host  403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
forward-udp   403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
shared-http   502   403    401      401      502       502     502    502     502    502       502    403     403  401       401      .       .       .
shared-tcp    403   403    401      401      403       403     502    403     403    403       403    403     403  401       401      .       .       .
ssh           401   403    401      401      401       403     401    401     401    401       401    403     403  401       401      .       .       .
tcp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
udp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
passthrough   -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
""",
    "private+oauth": """
entry         none  valid  expired  revoked  endpoint  tenant  right  forged  oauth  password  login  listed  all  unlisted  unnamed  revoke  reload  expiry
events        401   401    401      401      401       401     401    401     ok     401       401    401     401  401       401      ends    ends    ends
download      401   401    401      401      401       401     401    401     ok     401       401    401     401  401       401      ends    ends    stays
upload        401   401    401      401      401       401     401    401     ok     401       401    401     401  401       401      ends    ends    stays
long-poll     401   401    401      401      401       401     401    401     ok     401       401    401     401  401       401      ends    ends    stays
websocket     401   401    401      401      401       401     401    401     ok     401       401    401     401  401       401      ends    ends    ends
by-header     502   401    401      401      502       502     502    502     502    502       502    401     401  401       401      .       .       .
tcp-agent     401   401    401      401      401       401     401    401     ok     401       401    401     401  401       401      ends    ends    ends
forward-tcp   502   403    401      401      502       502     502    502     502    502       502    403     403  401       401      .       .       .
forward-host  403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
forward-udp   403   403    403      403      403       403     403    403     403    403       403    403     403  403       403      .       .       .
shared-http   502   401    401      401      502       502     502    502     502    502       502    401     401  401       401      .       .       .
shared-tcp    502   403    401      401      502       502     502    502     502    502       502    403     403  401       401      .       .       .
ssh           401   403    401      401      401       502     401    401     401    401       401    403     403  401       401      .       .       .
tcp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
udp-port      -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
passthrough   -     -      -        -        -         -       -      -       -      -         -      -       -    -         -        .       .       .
""",
}

#: What happens to the open connections of a public endpoint when it gets a protection, by the client's credential.
#: ``ends/stays`` depends on the node: a stream between nodes ends if it has not promised that all clients have tokens.
PROTECTED = {
    "none": """
entry         private  required  oauth  list   deny  token  password  login
events        ends     stays     stays  stays  ends  ends   ends      ends
download      ends     stays     stays  stays  ends  ends   ends      ends
upload        ends     ends      ends   stays  ends  ends   ends      ends
long-poll     ends     stays     stays  stays  ends  ends   ends      ends
websocket     ends     ends      ends   stays  ends  ends   ends      ends
by-header     .        .         .      .      .     .      .         .
tcp-agent     ends     stays     stays  stays  ends  ends   ends      ends
forward-tcp   .        .         .      .      .     .      .         .
forward-host  ends     ends      ends   stays  ends  ends   ends      ends
forward-udp   ends     ends      ends   stays  ends  ends   ends      ends
shared-http   .        .         .      .      .     .      .         .
shared-tcp    .        .         .      .      .     .      .         .
ssh           .        .         .      .      .     .      .         .
tcp-port      ends     stays     ends   stays  ends  ends   ends      ends
udp-port      ends     stays     ends   stays  ends  ends   ends      ends
passthrough   ends     stays     ends   stays  ends  ends   ends      ends
""",
    "valid": """
entry         private     required  oauth  list   deny  token  password  login
events        ends        stays     stays  stays  ends  stays  ends      ends
download      ends        stays     stays  stays  ends  stays  ends      ends
upload        ends        stays     ends   stays  ends  stays  ends      ends
long-poll     ends        stays     stays  stays  ends  stays  ends      ends
websocket     ends        ends      ends   stays  ends  stays  ends      ends
by-header     ends/stays  stays     stays  stays  ends  stays  ends      ends
tcp-agent     ends        stays     stays  stays  ends  stays  ends      ends
forward-tcp   stays       stays     ends   stays  ends  stays  ends      ends
forward-host  ends        ends      ends   stays  ends  ends   ends      ends
forward-udp   ends        ends      ends   stays  ends  ends   ends      ends
shared-http   ends/stays  stays     stays  stays  ends  stays  ends      ends
shared-tcp    stays       stays     ends   stays  ends  stays  ends      ends
ssh           stays       stays     ends   stays  ends  stays  ends      ends
tcp-port      ends        stays     ends   stays  ends  ends   ends      ends
udp-port      ends        stays     ends   stays  ends  ends   ends      ends
passthrough   ends        stays     ends   stays  ends  ends   ends      ends
""",
}
