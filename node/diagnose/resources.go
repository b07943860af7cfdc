package diagnose

import (
	"time"

	"penstock/client/apitype"
)

// resourcesHere reads this node's log, disk and certificates.
func (s *Service) resourcesHere() *apitype.Resources {
	if s.deps.Log == nil {
		return nil
	}

	log := s.deps.Log()
	out := &apitype.Resources{
		LogBytes:      uint64(log.RetainedBytes),
		LogLimitBytes: uint64(log.MaxBytes),
		FsyncSeconds:  s.deps.Cluster.Status().Fsync.Seconds(),
	}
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
	return out
}
