package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"penstock/client/apitype"
)

// node is a fake of one node; hits counts requests.
type node struct {
	*httptest.Server
	hits atomic.Int64
}

func serve(t *testing.T, h http.HandlerFunc) *node {
	t.Helper()
	n := &node{}
	n.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { n.hits.Add(1); h(w, r) }))
	t.Cleanup(n.Close)
	return n
}

// inMemory returns a transport to h that opens no socket, so that a test can run in virtual time.
func inMemory(t *testing.T, h http.HandlerFunc) *http.Transport {
	l := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
	server := &http.Server{Handler: h}
	go server.Serve(l)
	t.Cleanup(func() { noError(t, server.Shutdown(context.Background())) })
	return &http.Transport{DialContext: l.dial}
}

// pipeListener is a listener in memory. Like a real port, it refuses connections once it is closed, because a probe or a
// dial can outlive the request that started it, and so the test.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l *pipeListener) Addr() net.Addr { return &net.TCPAddr{} }
func (l *pipeListener) Close() error   { close(l.closed); return nil }

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) dial(context.Context, string, string) (net.Conn, error) {
	near, far := net.Pipe()
	select {
	case l.conns <- far:
		return near, nil
	case <-l.closed:
		return nil, syscall.ECONNREFUSED
	}
}

func problem(w http.ResponseWriter, status int, kind, detail string) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(status)
	fmt.Fprintf(w, `{"type":"urn:penstock:problem:%s","title":"t","status":%d,"detail":%q}`, kind, status, detail)
}

func connect(t *testing.T, addresses ...string) *Client {
	t.Helper()
	c, err := New(Config{Addresses: addresses, Timeout: time.Minute})
	noError(t, err)
	t.Cleanup(c.Close)
	return c
}

// dead is an address nobody listens on.
func dead(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	noError(t, err)
	defer l.Close()
	return l.Addr().String()
}

// cut drops the connection after the whole request was read.
func cut(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	panic(http.ErrAbortHandler)
}

var ctx = context.Background()

func TestAddressesAreChecked(t *testing.T) {
	for _, a := range []string{"", "nohost", "http://h:1/path", "ftp://h:1", "h:1?x=y", "http://"} {
		_, err := New(Config{Addresses: []string{a}})
		holds(t, err != nil, a)
	}
	_, err := New(Config{})
	holds(t, err != nil)
	equal(t, []string{"a:1", "b:2"}, SplitAddresses(" a:1, b:2,"))
}

func TestWriteMovesOnOnlyWhenCertainlyNotCommitted(t *testing.T) {
	ok := serve(t, func(w http.ResponseWriter, r *http.Request) {
		equal(t, "k", r.Header.Get("Idempotency-Key"))
		equal(t, "7:3", r.URL.Query().Get("offset"))
		equal(t, "/v1/channels/a%2Fb/events", r.URL.EscapedPath())
		fmt.Fprint(w, `{"index":9,"accepted":2,"duplicates":1,"poisoned":0}`)
	})
	send := func(addresses ...string) (apitype.SendResult, error) {
		return connect(t, addresses...).Send(ctx, "a/b", []byte(`{}`), "application/json",
			SendOptions{IdempotencyKey: "k", Source: "s", Partition: "p", Offset: &apitype.SourceOffset{Position: 7, Record: 3}})
	}
	res, err := send(dead(t), ok.URL)
	noError(t, err)
	equal(t, apitype.SendResult{Index: 9, Accepted: 2, Duplicates: 1}, res)

	noLeader := serve(t, func(w http.ResponseWriter, _ *http.Request) { problem(w, 503, "no-leader", "electing") })
	_, err = send(noLeader.URL, ok.URL)
	noError(t, err)

	for name, h := range map[string]http.HandlerFunc{
		"connection lost after the request": cut,
		"a node says unknown":               func(w http.ResponseWriter, _ *http.Request) { problem(w, 504, "unknown-outcome", "x") },
		"a node says so under another kind": func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(500)
			fmt.Fprint(w, `{"type":"urn:penstock:problem:internal","committed":"unknown"}`)
		},
		"a proxy's 502": func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "bad gateway", http.StatusBadGateway) },
		"a proxy's 503": func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, "unavailable", http.StatusServiceUnavailable)
		},
		"a response cut in the middle": func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "100")
			_, _ = w.Write([]byte(`{"index":`))
		},
	} {
		t.Run(name, func(t *testing.T) {
			bad, before := serve(t, h), ok.hits.Load()
			_, err := send(bad.URL, ok.URL)
			holds(t, err != nil)
			holds(t, Unknown(err), err)
			holds(t, Retryable(err))
			equal(t, before, ok.hits.Load(), "never retried by itself")
			equal(t, 1, bad.hits.Load())
		})
	}
}

func TestWriteLeavesAFullNodeAndReportsWhenAllAreFull(t *testing.T) {
	rejectAsFull := func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", "5")
		problem(w, 507, "storage-full", "no space")
	}
	full, alsoFull := serve(t, rejectAsFull), serve(t, rejectAsFull)
	healthy := serve(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{}`) })

	c := connect(t, full.URL, healthy.URL)
	for range 3 {
		_, err := c.Send(ctx, "c", nil, "application/json", SendOptions{})
		noError(t, err)
	}
	equal(t, 1, full.hits.Load())

	_, err := connect(t, full.URL, alsoFull.URL).Send(ctx, "c", nil, "application/json", SendOptions{})
	holds(t, Retryable(err) && !Unknown(err), err)
	equal(t, 5*time.Second, RetryAfter(err))
	equal(t, 1, alsoFull.hits.Load())
}

func TestRejectionsAreFinalAndTyped(t *testing.T) {
	n := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(400)
		fmt.Fprint(w, `{"type":"urn:penstock:problem:bad-event","status":400,"detail":"no type","ordinal":0,"line":3,"column":7,"byte":41,"field":"type"}`)
	})
	other := serve(t, func(http.ResponseWriter, *http.Request) {})
	_, err := connect(t, n.URL, other.URL).Send(ctx, "c", nil, "application/json", SendOptions{})
	p, ok := AsProblem(err)
	holds(t, ok)
	equal(t, "bad-event", p.Kind())
	holds(t, p.Ordinal != nil)
	equal(t, 3, p.Line)
	equal(t, 41, *p.Byte)
	holds(t, !Retryable(err))
	holds(t, !Unknown(err))
	equal(t, 0, other.hits.Load())
	errorContains(t, err, "bad-event: no type")
}

func TestOverloadIsRetryableAndSaysWhen(t *testing.T) {
	n := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", "2")
		problem(w, 429, "overloaded", "full")
	})
	_, err := connect(t, n.URL).Send(ctx, "c", nil, "application/json", SendOptions{})
	holds(t, Retryable(err))
	holds(t, !Unknown(err))
	equal(t, 2*time.Second, RetryAfter(err))
	equal(t, time.Duration(0), RetryAfter(io.EOF))
	equal(t, 1500*time.Millisecond, parseRetryAfter("1.5"))
	equal(t, time.Duration(0), parseRetryAfter("NaN"))
	holds(t, parseRetryAfter(time.Now().Add(time.Hour).UTC().Format(http.TimeFormat)) > 50*time.Minute)
}

func TestReadsTryEveryNode(t *testing.T) {
	broken := serve(t, cut)
	failing := serve(t, func(w http.ResponseWriter, _ *http.Request) { problem(w, 500, "internal", "x") })
	ok := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"channel":"c","accepted":3,"balanced":true,"emitters":[{"emitter":"e","accepted":3,"delivered":2,"pending":1,"balanced":true}]}`)
	})
	c := connect(t, dead(t), broken.URL, failing.URL, ok.URL)
	l, err := c.Ledger(ctx, "c")
	noError(t, err)
	equal(t, uint64(3), l.Emitters[0].Sum())
	_, err = c.Ledger(ctx, "c")
	noError(t, err)
	equal(t, 1, failing.hits.Load(), "the node that responded is asked first from then on")

	_, err = connect(t, dead(t), failing.URL).Ledger(ctx, "c")
	errorContains(t, err, "500 internal", "a node's word counts more than a dead address")
}

func TestEveryWaitIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stuck := make(chan struct{})
		transport := inMemory(t, func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			select {
			case <-stuck:
			case <-r.Context().Done():
			}
		})
		defer close(stuck)
		c, err := New(Config{Addresses: []string{"node:7070"}, Transport: transport, Timeout: 50 * time.Millisecond})
		noError(t, err)
		defer c.Close()
		_, err = c.Send(ctx, "c", nil, "application/json", SendOptions{})
		holds(t, Unknown(err))
		_, err = c.Cluster(ctx)
		holds(t, err != nil)
		holds(t, !Unknown(err), "a read has no outcome")
	})
}

func TestAbsentOffsetIsAbsent(t *testing.T) {
	n := serve(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.EscapedPath() {
		case "/v1/channels/c/offsets/dir%2Ffile/0":
			fmt.Fprint(w, `{"source":"dir/file","partition":"0","position":0,"record":0,"closed":false}`)
		case "/v1/channels/none/offsets/s/0":
			problem(w, 404, "no-such-channel", "none")
		case "/v1/channels/unrouted/offsets/s/0":
			w.WriteHeader(404)
		default:
			problem(w, 404, "not-found", "no offset")
		}
	})
	c := connect(t, n.URL)
	o, ok, err := c.Offset(ctx, "c", "dir/file", "0")
	noError(t, err)
	holds(t, ok, "0 is a position")
	equal(t, apitype.SourceOffset{}, o)
	_, ok, err = c.Offset(ctx, "c", "other", "0")
	noError(t, err)
	holds(t, !ok)
	_, _, err = c.Offset(ctx, "none", "s", "0")
	holds(t, NotFound(err))
	_, _, err = c.Offset(ctx, "unrouted", "s", "0")
	holds(t, NotFound(err), "a proxy's 404 does not mean that there is no offset")
}

func TestChangesCarryTheirOptions(t *testing.T) {
	var got []string
	n := serve(t, func(w http.ResponseWriter, r *http.Request) {
		b, _ := io.ReadAll(r.Body)
		got = append(got, r.Method+" "+r.URL.String()+" "+string(b))
		if r.Method == http.MethodPut {
			fmt.Fprint(w, `{"name":"c","index":4,"version":2,"changed":true,"semantics":"at-least-once"}`)
		} else {
			fmt.Fprint(w, `{}`)
		}
	})
	c := connect(t, n.URL)
	a, err := c.PutChannel(ctx, "c", json.RawMessage(`{"name":"c"}`), PutOptions{Discard: true})
	noError(t, err)
	equal(t, apitype.Applied{Name: "c", Index: 4, Version: 2, Changed: true, Semantics: "at-least-once"}, a)
	noError(t, errorOf(c.DeleteChannel(ctx, "c", DeleteOptions{})))
	noError(t, c.SetMember(ctx, "n4", "nonvoter"))
	_, err = c.RemoveMember(ctx, "n4", MemberOptions{})
	noError(t, err)
	noError(t, c.Transfer(ctx, ""))
	equal(t, []string{
		`PUT /v1/channels/c?discard=1 {"name":"c"}`, `DELETE /v1/channels/c `,
		`POST /v1/cluster/members {"id":"n4","suffrage":"nonvoter"}`, `DELETE /v1/cluster/members/n4 `, `POST /v1/cluster/transfer {}`,
	}, got)
}

// A listing that ended with its first page would pass for a whole one.
func TestAllPagesOfDeadLettersAreListed(t *testing.T) {
	pages := map[string]string{
		"":      `{"dead_letters":[{"id":"a"},{"id":"b"}],"truncated":true,"next":"1.2.3"}`,
		"1.2.3": `{"dead_letters":[{"id":"c"}],"truncated":false}`,
	}
	n := serve(t, func(w http.ResponseWriter, r *http.Request) {
		equal(t, "dead", r.URL.Query().Get("state"))
		fmt.Fprint(w, pages[r.URL.Query().Get("after")])
	})
	letters, err := connect(t, n.URL).DeadLetters(ctx, DeadLetterFilter{Selector: apitype.Selector{State: "dead"}})
	noError(t, err)
	equal(t, []apitype.DeadLetter{{ID: "a"}, {ID: "b"}, {ID: "c"}}, letters)
}

func line(index, ordinal int) string {
	return fmt.Sprintf(`{"specversion":"1.0","id":"e%d-%d","source":"s","type":"t","penstockindex":%d,"penstockordinal":%d,"data":"%s"}`+"\n",
		index, ordinal, index, ordinal, strings.Repeat("x", 100_000))
}

func TestTailGoesOnBehindTheLastEventOfABrokenPage(t *testing.T) {
	n := serve(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Penstock-Next", "90.0")
		w.Header().Set("Penstock-First", "2")
		w.Header().Set("Penstock-Applied", "99")
		switch r.URL.Query().Get("from") {
		case "":
			fmt.Fprint(w, line(5, 0)+line(5, 1)+line(7, 0)[:5000])
			w.(http.Flusher).Flush()
			panic(http.ErrAbortHandler)
		case "5.2":
			fmt.Fprint(w, line(7, 0)+line(7, 2))
		case "90.0":
			problem(w, 410, "gone", "x")
		}
	})
	c := connect(t, n.URL)
	var got []apitype.Position
	add := func(e TailEvent) error { got = append(got, e.Position); return nil }
	end, err := c.Tail(ctx, "c", TailOptions{}, add)
	holds(t, err != nil)
	equal(t, apitype.Position{Index: 5, Ordinal: 2}, end.Next)
	end, err = c.Tail(ctx, "c", TailOptions{From: end.Next}, add)
	noError(t, err)
	equal(t, apitype.Position{Index: 90}, end.Next)
	equal(t, []apitype.Position{{Index: 5}, {Index: 5, Ordinal: 1}, {Index: 7}, {Index: 7, Ordinal: 2}}, got)

	for _, follow := range []bool{false, true} {
		events, err := collect(c.Events(ctx, "c", TailOptions{Follow: follow}))
		_, gone := Gone(err)
		holds(t, gone, err)
		equal(t, 4, len(events), "each event comes once over a broken page")
		equal(t, line(5, 0), string(events[0].Raw)+"\n")
	}
}

func collect(events iter.Seq2[TailEvent, error]) (all []TailEvent, err error) {
	for e, err := range events {
		if err != nil {
			return all, err
		}
		all = append(all, e)
	}
	return all, nil
}

func TestFollowEndsWithItsContextAndItsReader(t *testing.T) {
	n := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("from") == "" {
			fmt.Fprint(w, line(1, 0))
			return
		}
		<-r.Context().Done()
	})
	c := connect(t, n.URL)
	short, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	_, err := collect(c.Events(short, "c", TailOptions{Follow: true}))
	holds(t, errors.Is(err, context.DeadlineExceeded), err)
	for e, err := range c.Events(ctx, "c", TailOptions{Follow: true}) {
		noError(t, err)
		equal(t, "e1-0", e.ID)
		break
	}
}

// A stream may last as long as it likes while something comes; one that stands still is given up.
func TestAStreamIsGivenUpOnlyWhenNothingComes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stall := make(chan struct{})
		transport := inMemory(t, func(w http.ResponseWriter, r *http.Request) {
			for range 15 {
				_, _ = io.WriteString(w, "line\n")
				_ = http.NewResponseController(w).Flush()
				time.Sleep(100 * time.Millisecond)
			}
			if r.URL.Path == "/stall" {
				<-stall
			}
		})
		defer close(stall)
		c, err := New(Config{Addresses: []string{"node:7070"}, Transport: transport, Timeout: time.Second})
		noError(t, err)
		defer c.Close()
		for path, want := range map[string]string{"/whole": "", "/stall": "no data received for 1s"} {
			resp, err := c.do(context.Background(), request{method: http.MethodGet, path: path, stream: true})
			noError(t, err)
			b, err := io.ReadAll(resp.Body)
			equal(t, 15, strings.Count(string(b), "line\n"), path)
			if want == "" {
				noError(t, err)
			} else {
				errorContains(t, err, want)
			}
			noError(t, resp.Body.Close())
		}
	})
}

func TestAProblemIsErrConflictOnlyForAReusedID(t *testing.T) {
	for kind, want := range map[string]bool{apitype.KindReusedID: true, apitype.KindConflict: false} {
		err := error(&Problem{Problem: apitype.Problem{Type: apitype.ProblemPrefix + kind}})
		equal(t, want, errors.Is(err, ErrConflict), kind)
	}
}
