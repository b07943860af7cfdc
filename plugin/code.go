package plugin

import (
	"errors"
	"net"
	"regexp"
	"syscall"
)

// codePrefix matches the optional code at the start of a plugin's message, as in "[code 22P02] invalid input". Viewers can
// see the code, but only consumers may read the rest, because it may quote an event.
var codePrefix = regexp.MustCompile(`^\[code ([A-Za-z0-9_.]{1,48})\] `)

// WithCode attaches the external system's error code, such as an SQLSTATE, to err. The code can have up to 48 letters,
// digits, dots and underscores, and must not be derived from an event. It survives wrapping. Network errors, and errors
// with an SQLState or ErrorCode method, already have a code.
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

// codedMessage returns the message of err, prefixed with its code if it has one.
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
