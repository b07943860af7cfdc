package plugin

import (
	"errors"
	"net"
	"regexp"
	"syscall"
)

// Only consumers may read a plugin's message, because it may quote an event. A message may begin with a code,
// as in "[code 22P02] invalid input", which viewers see too.
var codePrefix = regexp.MustCompile(`^\[code ([A-Za-z0-9_.]{1,48})\] `)

// WithCode gives an error the other system's code for it, such as an SQLSTATE: up to 48 letters, digits, dots and
// underscores. The code survives wrapping. It must not come from an event. Errors of the network, and errors with a
// method SQLState or ErrorCode, have a code already.
func WithCode(code string, err error) error { return coded{err, code} }

type coded struct {
	error
	code string
}

func (c coded) Unwrap() error     { return c.error }
func (c coded) ErrorCode() string { return c.code }

// CutCode splits a message into its code, or "", and the rest.
func CutCode(message string) (code, rest string) {
	m := codePrefix.FindStringSubmatch(message)
	if m == nil {
		return "", message
	}
	return m[1], message[len(m[0]):]
}

// codedMessage returns the message of err, behind its code if it has one.
func codedMessage(err error) string {
	if prefix := "[code " + codeOf(err) + "] "; codePrefix.MatchString(prefix) {
		return prefix + message(err)
	}
	return message(err)
}

func codeOf(err error) string {
	var general interface{ ErrorCode() string }
	var sql interface{ SQLState() string }
	var timeout interface{ Timeout() bool }
	switch {
	case errors.As(err, &general):
		return general.ErrorCode()
	case errors.As(err, &sql):
		return sql.SQLState()
	case errors.Is(err, syscall.ECONNREFUSED):
		return "ECONNREFUSED"
	case errors.Is(err, syscall.ECONNRESET):
		return "ECONNRESET"
	case errors.As(err, new(*net.DNSError)):
		return "ENOTFOUND"
	case errors.As(err, &timeout) && timeout.Timeout():
		return "ETIMEDOUT"
	}
	return ""
}
