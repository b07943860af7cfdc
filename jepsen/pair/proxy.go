//go:build linux

package pair

import (
	"bytes"
	"context"
	"io"
	"log"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"penstock/jepsen/history"
	"penstock/jepsen/oracle"
)

// Mode is the fault that a Proxy injects.
type Mode int32

// The modes.
const (
	Healthy     Mode = iota
	Away             // each request gets 503, a reset, or no response
	SlowPuts         // PUTs overtake each other, and some outlast the node's timeout
	FailingPuts      // PUTs get 409 or 503, lose their response, or arrive after their sender has given up
	NoHead           // the head cannot be read, so only a failed condition can stop a former active node
)

// latest is the longest delay of an abandoned PUT. It is enough for a takeover and a collection.
const latest = 15 * time.Second

// Proxy stands between one node and the store. It is safe for concurrent use.
type Proxy struct {
	// Disturbed counts the requests that met a fault. Collected counts the log objects that the node deleted.
	Disturbed, Collected atomic.Int64

	node             string
	ignoreConditions bool
	mode             atomic.Int32
	store            *httputil.ReverseProxy
	web              *httptest.Server
	objects          *history.Writer[oracle.Object]
	late             sync.WaitGroup
	closed           chan struct{}
}

func newProxy(node, storeAddr string, objects *history.Writer[oracle.Object], ignoreConditions bool) *Proxy {
	p := &Proxy{node: node, objects: objects, ignoreConditions: ignoreConditions, closed: make(chan struct{})}
	p.store = httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: storeAddr})
	p.store.Transport = &http.Transport{MaxIdleConnsPerHost: 32}
	p.store.ErrorLog = log.New(io.Discard, "", 0)
	p.web = httptest.NewServer(http.HandlerFunc(p.serve))
	return p
}

// Set changes the mode for all later requests.
func (p *Proxy) Set(m Mode) { p.mode.Store(int32(m)) }

func (p *Proxy) serve(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}

	switch mode, put := Mode(p.mode.Load()), r.Method == http.MethodPut; {
	case mode == Away, mode == NoHead && !put && strings.HasSuffix(r.URL.Path, "/head"):
		p.reject(w, r)
		return
	case mode == FailingPuts && put && rand.IntN(2) == 0:
		p.fail(w, r, body)
		return
	case mode == SlowPuts && put:
		p.Disturbed.Add(1)
		time.Sleep(time.Duration(rand.ExpFloat64() * float64(400*time.Millisecond)))
	}

	response := p.forward(r, body)
	maps.Copy(w.Header(), response.Header())
	w.WriteHeader(response.Code)
	_, _ = response.Body.WriteTo(w)
}

func (p *Proxy) reject(w http.ResponseWriter, r *http.Request) {
	p.Disturbed.Add(1)
	switch rand.IntN(5) {
	case 0:
		<-r.Context().Done()
	case 1, 2:
		panic(http.ErrAbortHandler)
	}
	w.WriteHeader(http.StatusServiceUnavailable)
}

// fail makes a request fail in a random way: with a 409 or a 503, or by dropping the connection before or after the request
// is forwarded.
func (p *Proxy) fail(w http.ResponseWriter, r *http.Request, body []byte) {
	p.Disturbed.Add(1)
	switch rand.IntN(4) {
	case 0:
		w.WriteHeader(http.StatusConflict)
	case 1:
		w.WriteHeader(http.StatusServiceUnavailable)
	case 2:
		p.forward(r, body)
		panic(http.ErrAbortHandler)
	default:
		abandoned := r.Clone(context.Background())
		p.late.Go(func() {
			select {
			case <-time.After(rand.N(latest)):
				p.forward(abandoned, body)
			case <-p.closed:
			}
		})
		panic(http.ErrAbortHandler)
	}
}

// forward waits for the store's response even if the node has gone, so that no stored object goes unrecorded.
func (p *Proxy) forward(r *http.Request, body []byte) *httptest.ResponseRecorder {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	r, response := r.Clone(ctx), httptest.NewRecorder()
	r.Body = io.NopCloser(bytes.NewReader(body))
	p.store.ServeHTTP(response, r)

	switch inLog := strings.Contains(r.URL.Path, "/log/"); {
	case inLog && r.Method == http.MethodPut && response.Code == http.StatusOK:
		p.objects.Append(oracle.Object{Node: p.node, Stored: time.Now().UnixNano(), Data: body})
	case inLog && r.Method == http.MethodDelete && response.Code == http.StatusNoContent:
		p.Collected.Add(1)
	case p.ignoreConditions && response.Code == http.StatusPreconditionFailed && Mode(p.mode.Load()) == NoHead:
		response = httptest.NewRecorder()
		response.Header().Set("ETag", `"ignored"`)
	}
	return response
}

func (p *Proxy) close() {
	close(p.closed)
	p.web.Close()
	p.late.Wait()
}
