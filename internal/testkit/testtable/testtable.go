// Package testtable runs an emulator of DynamoDB for tests: dynalite in systems tests, and otherwise minidyn, which
// needs only Go.
package testtable

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/truora/minidyn/server"

	"penstock/internal/testkit/systems"
)

// Name is the name of the server's table.
const Name = "offsets"

// Fault is a way to treat all requests.
type Fault int32

// The faults of a Server.
const (
	None        Fault = iota
	Unavailable       // return 503
	Silent            // never respond
)

// Server has one table with the keys pk and sk.
type Server struct {
	URL   string
	t     testing.TB
	db    http.Handler
	fault atomic.Int32
}

// Start runs a server on loopback until the test ends.
func Start(t testing.TB) *Server { return StartWithKeys(t, "pk S", "sk S") }

// StartWithKeys is Start for a table with another partition key and sort key, each as "NAME TYPE".
func StartWithKeys(t testing.TB, keys ...string) *Server {
	s := &Server{t: t, db: server.NewServer()}
	if systems.On() {
		s.db = startDynalite(t)
	}

	var schema, types []string
	for i, key := range keys {
		name, kind, _ := strings.Cut(key, " ")
		schema = append(schema, fmt.Sprintf(`{"AttributeName":%q,"KeyType":%q}`, name, []string{"HASH", "RANGE"}[i]))
		types = append(types, fmt.Sprintf(`{"AttributeName":%q,"AttributeType":%q}`, name, kind))
	}
	s.Do("CreateTable", `"BillingMode":"PAY_PER_REQUEST","KeySchema":[`+strings.Join(schema, ",")+`],"AttributeDefinitions":[`+strings.Join(types, ",")+`]`)
	require.Eventually(t, func() bool { return !strings.Contains(string(s.Do("DescribeTable", `"":""`)), "CREATING") }, time.Minute, time.Millisecond)

	listener := httptest.NewServer(http.HandlerFunc(s.serve))
	t.Cleanup(listener.Close)
	s.URL = listener.URL
	return s
}

// Inject applies f to all later requests.
func (s *Server) Inject(f Fault) { s.fault.Store(int32(f)) }

// Do carries out an operation on the table, whatever the fault. fields are the other members of the request's JSON.
func (s *Server) Do(operation, fields string) []byte {
	r := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(`{"TableName":"`+Name+`",`+fields+`}`))
	r.Header.Set("X-Amz-Target", "DynamoDB_20120810."+operation)
	r.Header.Set("Content-Type", "application/x-amz-json-1.0")
	r.Header.Set("Authorization", "AWS4-HMAC-SHA256 Credential=test, SignedHeaders=host, Signature=unchecked")
	r.Header.Set("X-Amz-Date", "20260101T000000Z")

	w := httptest.NewRecorder()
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
		// net/http notices that the client has left only after the body has been read.
		_, _ = io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	}
}
