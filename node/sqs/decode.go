package sqs

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"penstock/event"
)

const (
	// MaxRequestBytes holds the largest batch with every byte escaped.
	MaxRequestBytes = 6*maxMessageBytes + maxOtherBytes
	// maxOtherBytes limits a request without messages, because a long poll keeps it in memory.
	maxOtherBytes = 32 << 10
	// maxValues limits the values of a request, because each takes more memory than its text. A full batch has about 500.
	maxValues = 2000
)

// Request is a decoded request of either dialect.
type Request struct {
	// Action is one that this package serves.
	Action string
	// The caller of Decode sets these. Endpoint begins the URLs of queues, and Region may be empty.
	Caller, Endpoint, Region string

	parameters
	path       string
	invocation string // the same in each retry by an SDK
	trace      event.Trace
	awsTrace   string // for the messages that have no AWSTraceHeader of their own
}

// parameters holds the parameters of all actions, under their JSON names. As in SQS, unknown ones are ignored.
type parameters struct {
	QueueURL                              string `json:"QueueUrl"`
	QueueName, QueueNamePrefix, NextToken string
	MaxResults                            *int
	Attributes, Tags                      map[string]string
	TagKeys                               []string

	AttributeNames, MessageSystemAttributeNames, MessageAttributeNames []string
	MaxNumberOfMessages, WaitTimeSeconds                               *int

	SourceARN                    string `json:"SourceArn"`
	DestinationARN               string `json:"DestinationArn"`
	TaskHandle                   string
	MaxNumberOfMessagesPerSecond *int

	entry
	Entries []entry
}

// entry is the part of a request that a batch has several times.
type entry struct {
	ID                                         string `json:"Id"`
	MessageBody                                string
	DelaySeconds                               *int
	MessageAttributes, MessageSystemAttributes messageAttributes
	MessageDeduplicationID                     string `json:"MessageDeduplicationId"`
	MessageGroupID                             string `json:"MessageGroupId"`

	ReceiptHandle     string
	VisibilityTimeout *int
}

const targetHeader = "X-Amz-Target"

// speaksJSON reports whether the request uses the JSON dialect. It ignores Content-Type, because not every client signs
// that header.
func speaksJSON(r *http.Request) bool { return len(r.Header[targetHeader]) > 0 }

// Decode parses a request. It may overwrite body, and the result does not share it. The error is an *Error.
func Decode(r *http.Request, body []byte) (q *Request, err error) {
	q = &Request{path: r.URL.Path, trace: event.TraceOfHeader(r.Header), awsTrace: awsTraceOf(r.Header)}
	q.invocation = cmp.Or(r.Header.Get("Amz-Sdk-Invocation-Id"), r.Header.Get("Aws-Sdk-Invocation-Id")) // the PHP SDK uses the second name

	switch {
	case r.Method != http.MethodPost && r.Method != http.MethodGet:
		return nil, invalidAction.Errorf("the method is %.16q, want POST or GET", r.Method)
	case speaksJSON(r):
		q.Action = strings.TrimPrefix(r.Header.Get(targetHeader), "AmazonSQS.")
		err = q.fromJSON(body)
	default:
		q.Action, err = q.fromQuery(r.URL.RawQuery + "&" + string(body))
	}
	if err = cmp.Or(err, checkAction(q.Action)); err != nil {
		return nil, err
	}

	if !q.Sends() && len(body) > maxOtherBytes {
		return nil, InvalidValue.Errorf("%s has %d bytes, more than the limit of %d", q.Action, len(body), maxOtherBytes)
	}
	return q, nil
}

// awsTraceOf returns the request's X-Amzn-Trace-Id. It ignores a value that a message cannot hold, because a proxy may have
// added it without the sender's knowledge.
func awsTraceOf(header http.Header) string {
	value := header.Get("X-Amzn-Trace-Id")
	if forbiddenAt(value) >= 0 || !event.FitsAttribute(value) {
		return ""
	}
	return value
}

// Sends reports whether the request brings messages.
func (r *Request) Sends() bool { return strings.HasPrefix(r.Action, "SendMessage") }

func (p *parameters) fromJSON(body []byte) error {
	if len(body) == 0 {
		return nil
	}

	// encoding/json would silently replace broken characters with U+FFFD. U+FFFF makes their entry fail instead.
	if !utf8.Valid(body) {
		body = bytes.ToValidUTF8(body, []byte("\uFFFF"))
	}
	if scanJSON(body) > maxValues {
		return InvalidValue.Errorf("the request has more than %d values", maxValues)
	}

	err := json.Unmarshal(body, p)
	if corrupt, ok := errors.AsType[base64.CorruptInputError](err); ok {
		return InvalidValue.Errorf("BinaryValue: %v", corrupt)
	}
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return InvalidValue.Errorf("%.200s: cannot be a JSON %.32s, at byte %d", cmp.Or(wrong.Field, "the body"), wrong.Value, wrong.Offset)
	}
	if broken, ok := errors.AsType[*json.SyntaxError](err); ok {
		return InvalidValue.Errorf("the body is not JSON, at byte %d: %v", broken.Offset, err)
	}
	if err != nil {
		return InvalidValue.Errorf("the body cannot be read: %v", err)
	}
	return nil
}

// scanJSON counts the values, and turns each escaped surrogate without its partner into U+FFFF.
func scanJSON(b []byte) (values int) {
	quoted := false
	for i := 0; i < len(b); i++ {
		switch b[i] {
		case '"':
			quoted = !quoted
		case ',', '[', '{':
			if !quoted {
				values++
			}
		case '\\':
			switch first := escapedRune(b[i:]); {
			case !utf16.IsSurrogate(first):
			case utf16.DecodeRune(first, escapedRune(b[i+6:])) != utf8.RuneError:
				i += 6
			default:
				copy(b[i:], `\uffff`)
			}
			i++
		}
	}
	return values
}

// escapedRune returns the value of a leading \uXXXX, or 0.
func escapedRune(b []byte) rune {
	if len(b) < 6 || b[0] != '\\' || b[1] != 'u' {
		return 0
	}
	n, _ := strconv.ParseUint(string(b[2:6]), 16, 16)
	return rune(n)
}
