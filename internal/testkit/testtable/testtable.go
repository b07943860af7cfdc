// Package testtable runs minidyn, an emulator of DynamoDB, for tests.
package testtable

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/truora/minidyn/server"
)

// Name is the name of the server's table.
const Name = "offsets"

// Fault is a way to treat all requests.
type Fault int32

// The faults of a Server.
const (
	None        Fault = iota
	Unavailable       // answer 503
	Silent            // never answer
)

// Server has one table with the keys pk and sk.
type Server struct {
	URL   string
	t     testing.TB
	db    http.Handler
	fault atomic.Int32
}

// Start runs a server on loopback until the test ends.
func Start(t testing.TB) *Server {
	s := &Server{t: t, db: server.NewServer()}
	s.Do("CreateTable", `"BillingMode":"PAY_PER_REQUEST",
		"KeySchema":[{"AttributeName":"pk","KeyType":"HASH"},{"AttributeName":"sk","KeyType":"RANGE"}],
		"AttributeDefinitions":[{"AttributeName":"pk","AttributeType":"S"},{"AttributeName":"sk","AttributeType":"S"}]`)
	listener := httptest.NewServer(http.HandlerFunc(s.serve))
	t.Cleanup(listener.Close)
	s.URL = listener.URL
	return s
}

// Inject applies f to all later requests.
func (s *Server) Inject(f Fault) { s.fault.Store(int32(f)) }

// Do carries out an operation on the table, whatever the fault. fields are the other members of the request's JSON.
func (s *Server) Do(operation, fields string) []byte {
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", strings.NewReader(`{"TableName":"`+Name+`",`+fields+`}`))
	r.Header.Set("X-Amz-Target", "DynamoDB_20120810."+operation)
	s.db.ServeHTTP(w, r)
	require.Equal(s.t, http.StatusOK, w.Code, w.Body.String())
	return w.Body.Bytes()
}

func (s *Server) serve(w http.ResponseWriter, r *http.Request) {
	switch Fault(s.fault.Load()) {
	case None:
		s.db.ServeHTTP(w, r)
	case Unavailable:
		w.WriteHeader(http.StatusServiceUnavailable)
	case Silent:
		_, _ = io.Copy(io.Discard, r.Body) // only then does net/http notice that the client has left
		<-r.Context().Done()
	}
}
