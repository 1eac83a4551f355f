package main

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"runtime"
	"strings"
	"time"

	"../stream"
)

// policyRequest has the attributes that Postfix 3.7 sends. A node takes a repeated instance for a duplicate
// request, and writes nothing, so the instances of two streams must differ.
const policyRequest = "request=smtpd_access_policy\nprotocol_state=RCPT\nprotocol_name=ESMTP\nclient_address=%s\n" +
	"client_name=%[2]s\nclient_port=40000\nreverse_client_name=%[2]s\nserver_address=192.0.2.1\nserver_port=25\n" +
	"helo_name=%[2]s\nsender=%s\nrecipient=%s\nrecipient_count=0\nqueue_id=\ninstance=%x.%s\nsize=0\netrn_domain=\n" +
	"stress=\nsasl_method=\nsasl_username=\nsasl_sender=\nccert_subject=\nccert_issuer=\nccert_fingerprint=\n" +
	"ccert_pubkey_fingerprint=\nencryption_protocol=TLSv1.3\nencryption_cipher=TLS_AES_256_GCM_SHA384\n" +
	"encryption_keysize=256\npolicy_context=\n\n"

// reconnectDelay is the default of Postfix's smtpd_policy_service_retry_delay.
const reconnectDelay = time.Second

var errUndecided = errors.New("the cluster did not decide")

// policy asks a policy server as Postfix's smtpd does, on a connection of its own.
type policy struct {
	endpoint   string   // host:port, or the absolute path of a Unix socket
	connection net.Conn // nil after a failure
	buffer     [4096]byte
}

func openPolicy(o options) ([]checker, error) {
	runtime.GOMAXPROCS(1) // A second thread would spin on a core that the servers need.
	checkers := make([]checker, o.inFlight)
	for i := range checkers {
		p := &policy{endpoint: o.endpoints[i%len(o.endpoints)]}
		if err := p.connect(time.Now().Add(requestTimeout)); err != nil {
			return nil, err
		}
		checkers[i] = p
	}
	return checkers, nil
}

func (p *policy) connect(deadline time.Time) (err error) {
	network := "tcp"
	if strings.HasPrefix(p.endpoint, "/") {
		network = "unix"
	}
	dialer := net.Dialer{Deadline: deadline}
	p.connection, err = dialer.Dial(network, p.endpoint)
	return err
}

func (p *policy) check(deadline time.Time, mail stream.Mail) (bool, error) {
	if p.connection == nil {
		if err := p.connect(deadline); err != nil {
			time.Sleep(reconnectDelay)
			return false, err
		}
	}
	reply, err := p.ask(deadline, mail)
	if err != nil {
		p.connection.Close() // A late answer would be taken for that of the next check.
		p.connection = nil
		return false, err
	}
	if bytes.Contains(reply, []byte(" 4.3.")) {
		return false, errUndecided
	}
	return bytes.HasPrefix(reply, []byte("action=DUNNO")) || bytes.HasPrefix(reply, []byte("action=PREPEND")), nil
}

func (p *policy) ask(deadline time.Time, mail stream.Mail) ([]byte, error) {
	if err := p.connection.SetReadDeadline(deadline); err != nil {
		return nil, err
	}
	request := fmt.Appendf(
		p.buffer[:0], policyRequest, mail.Client, mail.Name, mail.Sender, mail.Recipient, mail.Position, mail.Word)
	if _, err := p.connection.Write(request); err != nil {
		return nil, err
	}
	runtime.Gosched() // The answer cannot be there yet, and may be after the others' turns: that saves a read.
	reply := p.buffer[:0]
	for !bytes.HasSuffix(reply, []byte("\n\n")) {
		if len(reply) == len(p.buffer) {
			return nil, errors.New("the answer is too long")
		}
		count, err := p.connection.Read(p.buffer[len(reply):])
		if err != nil {
			return nil, err
		}
		reply = p.buffer[:len(reply)+count]
	}
	return reply, nil
}
