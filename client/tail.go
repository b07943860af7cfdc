package client

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"penstock/client/apitype"
	"penstock/client/jsonscan"
)

// TailOptions select committed events.
type TailOptions struct {
	From  apitype.Position // first position; zero means the oldest readable event
	Since time.Time        // if set, events accepted earlier are skipped
	Limit int              // of one page; 0 means the server's default
	Wait  time.Duration    // how long to wait for the first event of a page; 0 means no waiting
	// Follow makes Events wait for new events. Tail ignores it.
	Follow bool
	// AcceptedAt asks for the time at which each event was accepted. Raw then has the extension penstockaccepted.
	AcceptedAt bool
	// ReuseRaw saves Events a copy of each event. Raw is then valid only until the next iteration, as in Tail.
	ReuseRaw bool

	// OnMissing, if set, is called with the range of log indexes whose events are retained but not available on any
	// reachable node. Such events are only skipped if From is unset.
	OnMissing func(first, last uint64)
	// OnOutage, if set, is called once when Follow finds that no node can serve it, and again only after a node has.
	// Follow keeps trying, so without this an outage looks like a quiet channel.
	OnOutage func(err error)
	// OnRewind is called when Follow finds that the cluster has lost the end of its log, for example in a restore, and goes on from
	// an earlier position. Some events that it has yielded may no longer exist, and it may yield some again. By default this is
	// logged with slog.
	OnRewind func(from apitype.Position)
}

// TailEvent is one line of a page. Raw is the structured CloudEvent. In Tail, it is valid until the callback returns.
type TailEvent struct {
	Position apitype.Position
	ID       string
	Source   string
	Raw      []byte
	// AcceptedAt is zero unless the options ask for it.
	AcceptedAt time.Time
}

// TailEnd says where a page ended.
type TailEnd struct {
	Next    apitype.Position // start of the next page; its ordinal may hold a tag, so pass it on unchanged
	First   uint64           // first readable index
	Applied uint64           // applied index of the node
	Events  int

	// announced is the end of the page according to its header. Unlike the position of an event, it names the page's timeline.
	announced apitype.Position
}

// maxLine bounds one event on the wire: the largest event an operator may allow, base64-encoded, with its attributes.
const maxLine = 128 << 20

// Tail reads one page of committed events and calls fn for each, in order. If the connection breaks, Next
// points just after the last event passed to fn, so resuming there neither duplicates nor skips events.
func (c *Client) Tail(ctx context.Context, channel string, o TailOptions, fn func(TailEvent) error) (TailEnd, error) {
	end := TailEnd{Next: o.From}

	q := url.Values{}
	if !o.From.IsZero() {
		q.Set("from", o.From.String())
	}
	if !o.Since.IsZero() {
		q.Set("since", o.Since.UTC().Format(time.RFC3339Nano))
	}
	if o.AcceptedAt {
		q.Set("accepted", "1")
	}
	if o.Limit > 0 {
		q.Set("limit", strconv.Itoa(o.Limit))
	}
	if o.Wait > 0 {
		q.Set("wait", o.Wait.String())
	}

	resp, err := c.do(ctx, request{
		method: http.MethodGet,
		path:   path("channels", channel, "events"),
		query:  q,
		wait:   o.Wait,
	})
	if err != nil {
		return end, err
	}
	defer resp.Body.Close()

	end.First, _ = strconv.ParseUint(resp.Header.Get("Penstock-First"), 10, 64)
	end.Applied, _ = strconv.ParseUint(resp.Header.Get("Penstock-Applied"), 10, 64)
	var first, last uint64
	if _, err := fmt.Sscanf(resp.Header.Get("Penstock-Missing"), "%d-%d", &first, &last); err == nil && o.OnMissing != nil {
		o.OnMissing(first, last)
	}

	end.announced, _ = apitype.ParsePosition(resp.Header.Get("Penstock-Next"))
	if err := readLines(resp.Body, &end, fn); err != nil {
		return end, err
	}

	// After a complete page, the server's position may also skip entries of other channels.
	if end.announced.Compare(end.Next) > 0 {
		end.Next = end.announced
	}
	return end, nil
}

func readLines(body io.Reader, end *TailEnd, fn func(TailEvent) error) error {
	r := bufio.NewReaderSize(body, 64<<10)
	for {
		line, err := readLine(r, maxLine)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return fmt.Errorf("read page: %w", err)
		}
		if len(bytes.TrimSpace(line)) == 0 {
			continue
		}

		e, err := parseTailLine(line)
		if err != nil {
			return err
		}
		if err := fn(e); err != nil {
			return err
		}

		end.Events++
		end.Next = apitype.Position{Index: e.Position.Index, Ordinal: e.Position.Ordinal + 1}
	}
}

// errLineTooLong reports an oversized line. Lines are never truncated.
var errLineTooLong = errors.New("line is longer than the limit")

// readLine reads a line of up to limit bytes, and strips its newline. A final line without a newline means that the page
// was truncated.
func readLine(r *bufio.Reader, limit int) ([]byte, error) {
	var long []byte
	for {
		part, err := r.ReadSlice('\n')
		if len(long)+len(part) > limit {
			return nil, errLineTooLong
		}

		switch {
		case err == nil && long == nil:
			return part[:len(part)-1], nil
		case err == nil:
			return append(long, part[:len(part)-1]...), nil
		case errors.Is(err, bufio.ErrBufferFull):
			long = append(long, part...)
		case err == io.EOF && len(long)+len(part) > 0:
			return nil, io.ErrUnexpectedEOF
		default:
			return nil, err
		}
	}
}

// parseTailLine validates a line, and decodes only the attributes that a TailEvent has. With encoding/json, reading a page
// would cost several times as much as serving it.
func parseTailLine(line []byte) (TailEvent, error) {
	s := jsonscan.Scanner{Text: line, Depth: jsonscan.DecoderDepth}
	start := s.Space(0)
	if start == len(line) || line[start] != '{' {
		return TailEvent{}, errors.New("read event of page: the line is not a JSON object")
	}

	e := TailEvent{Raw: line}
	end := s.Object(start, s.Depth, func(key, keyEnd, value int) int {
		valueEnd := s.Value(value, s.Depth-1)
		if s.Err != nil {
			return valueEnd
		}

		name := jsonscan.Unquote(line[key:keyEnd])
		if err := e.setAttribute(name, line[value:valueEnd]); err != nil {
			return s.Fail(value, "%s: %v", name, err)
		}
		return valueEnd
	})
	if rest := s.Space(end); rest < len(line) {
		s.Unexpected(rest, "the end of the line")
	}

	if s.Err != nil {
		return TailEvent{}, fmt.Errorf("read event of page: byte %d: %s", s.Err.At, s.Err.Reason)
	}
	return e, nil
}

// setAttribute decodes a valid JSON value into the field for that attribute, if there is one.
func (e *TailEvent) setAttribute(name, value []byte) (err error) {
	if string(value) == "null" {
		return nil
	}

	switch string(name) {
	case "id":
		e.ID, err = stringValue(value)
	case "source":
		e.Source, err = stringValue(value)
	case "penstockindex":
		e.Position.Index, err = strconv.ParseUint(string(value), 10, 64)
	case "penstockordinal":
		var ordinal uint64
		ordinal, err = strconv.ParseUint(string(value), 10, 32)
		e.Position.Ordinal = uint32(ordinal)
	case "penstockaccepted":
		err = e.AcceptedAt.UnmarshalJSON(value)
	}
	return err
}

func stringValue(value []byte) (string, error) {
	if value[0] != '"' {
		return "", errors.New("not a string")
	}
	return string(jsonscan.Unquote(value)), nil
}
