package api

import (
	"net/http"
	"time"
)

// streamCheckInterval is how often a stream checks the client's permission again.
const streamCheckInterval = time.Second

// streamWriter writes a response without an overall time limit. The client must read each part within
// maxTailWrite. The stream ends if the client loses its permission.
type streamWriter struct {
	http.ResponseWriter
	rc    *http.ResponseController
	still func() error
	at    time.Time // time of the last check
}

// Unwrap lets http.ResponseController reach the connection.
func (s *streamWriter) Unwrap() http.ResponseWriter { return s.ResponseWriter }

// Write implements io.Writer.
func (s *streamWriter) Write(p []byte) (int, error) {
	if now := time.Now(); now.Sub(s.at) >= streamCheckInterval {
		if err := s.still(); err != nil {
			return 0, err
		}
		s.at = now
		_ = s.rc.SetWriteDeadline(now.Add(maxTailWrite)) // fails only without a connection
	}
	return s.ResponseWriter.Write(p)
}
