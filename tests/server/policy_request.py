"""A request as Postfix sends it to the policy server."""

REQUEST = (
    b"request=smtpd_access_policy\nprotocol_state=RCPT\nclient_address=192.0.2.8\nclient_name=unknown\n"
    b"sender=carl@example.net\nrecipient=ben@example.org\n\n"
)
