package nats

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// server is a real nats-server with the stream S, which takes the subjects s.*.
type server struct {
	*suite.Process
	t           testing.TB
	addr        string
	conf, store string // paths
}

func file(t testing.TB, content string) string {
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

func newServer(t testing.TB, settings string) *server {
	if test, ok := t.(*testing.T); ok {
		systems.Only(test)
	}
	addr, store := suite.FreeAddr(t), t.TempDir()
	conf := file(t, fmt.Sprintf("listen: %q\njetstream: {store_dir: %q, sync_interval: always}\n%s", addr, store, settings))
	return &server{suite.NewProcess(t, suite.Binary(t, "nats-server"), "-c", conf), t, addr, conf, store}
}

// reload replaces a text in the configuration of the running server.
func (s *server) reload(old, replacement string) {
	conf, err := os.ReadFile(s.conf)
	require.NoError(s.t, err)
	require.NoError(s.t, os.WriteFile(s.conf, []byte(strings.Replace(string(conf), old, replacement, 1)), 0o600))
	s.Signal(syscall.SIGHUP)
	suite.Eventually(s.t, "the reload", func() error {
		if !strings.Contains(s.Log(), "Reloaded server configuration") {
			return errors.New("it is not logged")
		}
		return nil
	})
}

func startServer(t testing.TB, stream suite.Map) *server {
	s := newServer(t, "authorization: {user: app, password: hunter2, timeout: 30}")
	s.start()
	s.createStream(stream)
	return s
}

func (s *server) start() {
	const ready = "Server is ready"
	before := strings.Count(s.Log(), ready)
	s.Start()
	suite.Eventually(s.t, "nats-server", func() error {
		if strings.Count(s.Log(), ready) == before {
			return fmt.Errorf("it has not logged %q", ready)
		}
		return nil
	})
}

func (s *server) config(more suite.Map) suite.Map {
	return suite.Map{"servers": []string{s.addr}, "stream": "S", "user": "app", "password": suite.Secret("hunter2")}.With(more)
}

type response struct {
	Error   any
	State   struct{ Messages int }
	Message struct{ Data []byte }
}

// request speaks the wire protocol itself, so that it shares no code with the connector.
func (s *server) request(subject string, bodies ...string) (responses []response, err error) {
	conn, err := net.Dial("tcp", s.addr)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	fmt.Fprint(conn, `CONNECT {"verbose":false,"user":"app","pass":"hunter2"}`+"\r\nSUB reply 1\r\n")
	lines := bufio.NewScanner(conn)
	for _, body := range bodies {
		fmt.Fprintf(conn, "PUB %s reply %d\r\n%s\r\n", subject, len(body), body)
		for lines.Scan() && !strings.HasPrefix(lines.Text(), "{") {
		}
		var a response
		if json.Unmarshal(lines.Bytes(), &a) != nil || a.Error != nil {
			return nil, fmt.Errorf("%s responded with %q (%v)", subject, lines.Text(), lines.Err())
		}
		responses = append(responses, a)
	}
	return responses, nil
}

func (s *server) must(subject string, bodies ...string) []response {
	responses, err := s.request(subject, bodies...)
	require.NoError(s.t, err)
	return responses
}

func (s *server) createStream(more suite.Map) {
	s.must("$JS.API.STREAM.CREATE.S", string(suite.JSON(s.t, suite.Map{"name": "S", "subjects": []string{"s.*"}}.With(more))))
}

// createConsumer creates the durable consumer C.
func (s *server) createConsumer(more suite.Map) {
	consumer := suite.Map{"durable_name": "C", "ack_policy": "explicit", "ack_wait": time.Second}.With(more)
	s.must("$JS.API.CONSUMER.CREATE.S.C", string(suite.JSON(s.t, suite.Map{"stream_name": "S", "config": consumer})))
}

func (s *server) length() int { return s.must("$JS.API.STREAM.INFO.S", "")[0].State.Messages }

func (s *server) ids() (ids []string) {
	var gets []string
	for i := range s.length() {
		gets = append(gets, fmt.Sprintf(`{"seq":%d}`, i+1))
	}
	for _, a := range s.must("$JS.API.STREAM.MSG.GET.S", gets...) {
		var e struct{ ID string }
		require.NoError(s.t, json.Unmarshal(a.Message.Data, &e))
		ids = append(ids, e.ID)
	}
	return ids
}
