package main

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"runtime"
	"time"

	"../stream"
)

// policyRequest has the attributes that Postfix 3.7 sends.
const policyRequest = "request=smtpd_access_policy\nprotocol_state=RCPT\nprotocol_name=ESMTP\nclient_address=%s\n" +
	"client_name=%[2]s\nclient_port=40000\nreverse_client_name=%[2]s\nserver_address=192.0.2.1\nserver_port=25\n" +
	"helo_name=%[2]s\nsender=%s\nrecipient=%s\nrecipient_count=0\nqueue_id=\ninstance=%x.1.0\nsize=0\netrn_domain=\n" +
	"stress=\nsasl_method=\nsasl_username=\nsasl_sender=\nccert_subject=\nccert_issuer=\nccert_fingerprint=\n" +
	"ccert_pubkey_fingerprint=\nencryption_protocol=TLSv1.3\nencryption_cipher=TLS_AES_256_GCM_SHA384\n" +
	"encryption_keysize=256\npolicy_context=\n\n"

var errUndecided = errors.New("the cluster did not decide")

// policy asks a policy server as Postfix's smtpd does, on a connection of its own.
type policy struct {
	connection net.Conn
	buffer     [4096]byte
}

func openPolicy(o options) ([]checker, error) {
	runtime.GOMAXPROCS(1) // A second thread would spin on a core that the servers need.
	checkers := make([]checker, o.inFlight)
	for i := range checkers {
		connection, err := net.Dial("tcp", o.endpoints[i%len(o.endpoints)])
		if err != nil {
			return nil, err
		}
		checkers[i] = &policy{connection: connection}
	}
	return checkers, nil
}

func (p *policy) check(deadline time.Time, mail stream.Mail) (bool, error) {
	if err := p.connection.SetReadDeadline(deadline); err != nil {
		return false, err
	}
	request := fmt.Appendf(p.buffer[:0], policyRequest, mail.Client, mail.Name, mail.Sender, mail.Recipient, mail.Position)
	if _, err := p.connection.Write(request); err != nil {
		return false, err
	}
	runtime.Gosched() // The answer cannot be there yet, and may be after the others' turns: that saves a read.
	reply := p.buffer[:0]
	for !bytes.HasSuffix(reply, []byte("\n\n")) {
		count, err := p.connection.Read(p.buffer[len(reply):])
		if err != nil {
			return false, err
		}
		reply = p.buffer[:len(reply)+count]
	}
	if bytes.Contains(reply, []byte(" 4.3.")) {
		return false, errUndecided
	}
	return bytes.HasPrefix(reply, []byte("action=DUNNO")) || bytes.HasPrefix(reply, []byte("action=PREPEND")), nil
}
