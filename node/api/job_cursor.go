package api

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/node/dispatch/job"
)

// dryRunCursor lets any node continue the dry run of a job. It carries the counts so far, so that the last response is the
// whole answer.
type dryRunCursor struct {
	Now     int64 // from which the ages in the request count back
	Last    uint64
	Total   uint64
	Expired uint64
	Counted job.Preview
	Request uint32 // a checksum, so that counts of different selections are never added up
}

func checksumOfSelection(req apitype.JobRequest) uint32 {
	req.Cursor = ""
	req.Reason = ""
	text, _ := json.Marshal(req) // its types cannot fail
	return crc32.ChecksumIEEE(text)
}

// dryRunCursorOf returns the cursor of a request, or one that begins a dry run now.
func dryRunCursorOf(req *apitype.JobRequest, now time.Time) (dryRunCursor, *problem) {
	c := dryRunCursor{Now: now.UnixNano(), Request: checksumOfSelection(*req)}
	if req.Cursor == "" {
		return c, nil
	}
	if !req.DryRun {
		return c, badRequest("cursor: only for a dry run").notCommitted()
	}

	var given dryRunCursor
	text, err := base64.RawURLEncoding.DecodeString(req.Cursor)
	if err != nil || json.Unmarshal(text, &given) != nil || given.Request != c.Request || given.Counted.Next == 0 {
		return c, badRequest(fmt.Sprintf("cursor %.64q: want the value of next from a dry run with the same request", req.Cursor)).notCommitted()
	}
	return given, nil
}

// narrow limits a freshly planned job to what the dry run has yet to count.
func (c *dryRunCursor) narrow(j *fsm.Job) {
	next := c.Counted.Next
	if next == 0 {
		c.Last, c.Total, c.Expired = j.Last, j.Total, j.Expired
		return
	}

	// The beginning of the rest may have left the log since the previous step.
	j.Last = min(j.Last, c.Last)
	j.Next = min(max(j.Next, next), j.Last+1)
	c.Expired += j.Next - min(j.Next, next)

	j.Total, j.Expired = c.Total, c.Expired
}

func (c *dryRunCursor) String() string {
	text, _ := json.Marshal(c) // its types cannot fail
	return base64.RawURLEncoding.EncodeToString(text)
}
