package diagnose

import (
	"sync"
	"time"

	"penstock/client/apitype"
)

// resourcesHere reads this node's log, disk and certificates.
func (s *Service) resourcesHere() *apitype.Resources {
	if s.deps.Log == nil {
		return nil
	}

	log := s.deps.Log()
	out := &apitype.Resources{LogBytes: uint64(log.RetainedBytes), LogLimitBytes: uint64(log.MaxBytes)}
	if log.FreeBytes >= 0 {
		out.DiskFreeBytes = new(uint64(log.FreeBytes))
	}

	r := readings{family: s.deps.Metrics.Reading()}
	for _, expiry := range r.series("tls_expiry_timestamp_seconds") {
		out.Certificates = append(out.Certificates, apitype.Certificate{
			Name:    expiry.labels["certificate"],
			Expires: time.Unix(int64(expiry.value), 0).UTC(),
		})
	}

	for _, m := range r.family("penstock_wal_fsync_seconds").GetMetric() {
		h := m.GetHistogram()
		out.FsyncSeconds = s.fsyncs.mean(fsyncReading{time.Now(), h.GetSampleCount(), h.GetSampleSum()})
	}
	return out
}

// fsyncReading is the histogram of the log's fsyncs at one time.
type fsyncReading struct {
	at      time.Time
	count   uint64
	seconds float64
}

// fsyncs turns the histogram, which counts from the node's start, into a recent mean. It is safe for concurrent use.
type fsyncs struct {
	mu           sync.Mutex
	older, newer fsyncReading
}

// mean returns the mean fsync time over the last one or two minutes, or since the last call if that is longer ago. It
// returns 0 if there was no fsync.
func (f *fsyncs) mean(now fsyncReading) float64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	if now.at.Sub(f.newer.at) >= time.Minute {
		f.older = f.newer
		f.newer = now
	}

	if now.count <= f.older.count {
		return 0
	}
	return (now.seconds - f.older.seconds) / float64(now.count-f.older.count)
}
