package deadletter

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"time"

	"penstock/cluster/peer"
	"penstock/dlq"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/limit/cores"
	"penstock/node/dispatch/bulk"
	"penstock/node/storage/logread"
)

// recordsMethod asks an owner for the records of dead letters.
const recordsMethod peer.Method[recordsRequest, records] = "dlq.records"

type recordsRequest struct {
	// Channel, unless empty, is the only one whose records are returned. Package peerauth checks it against the caller's role.
	Channel string   `json:"channel"`
	IDs     []string `json:"ids"`
	Binary  bool     `json:"binary,omitempty"`
}

// WantsBinary implements bulk.Request.
func (q recordsRequest) WantsBinary() bool { return q.Binary }

const (
	// recordsBytes is the size at which a response is cut off. Its last record may exceed the limit.
	recordsBytes = 1 << 20
	// recordsPerRequest is the number of ids from which a request is sent.
	recordsPerRequest = 1000
	// recordsTimeout limits the wait for one response.
	recordsTimeout = 20 * time.Second
)

// records are the lines of a volume, and the ids of their dead letters.
type records struct {
	IDs   []string `json:"ids"`
	Lines []byte   `json:"lines"`
	// More means that the response was cut off, even if erasing responses has then made it shorter than recordsBytes.
	More bool `json:"more,omitempty"`
}

// Encode implements bulk.Response. The first line is the JSON of everything but Lines, which follow as they are.
func (r *records) Encode() []byte {
	head, _ := json.Marshal(records{IDs: r.IDs, More: r.More}) // Strings can always be encoded.
	return slices.Concat(head, []byte{'\n'}, r.Lines)
}

// Decode implements bulk.Response.
func (r *records) Decode(data []byte) error {
	head, lines, _ := bytes.Cut(data, []byte{'\n'})
	err := json.Unmarshal(head, r)
	r.Lines = lines
	return err
}

func (s *Service) eventsOf(ctx context.Context, d *fsm.FailedDelivery, cursor *logread.Cursor) ([]fsm.FailedDelivery, error) {
	if d.State != fsm.StateParked {
		return []fsm.FailedDelivery{*d}, nil
	}

	events, err := parkedEvents(ctx, s.deps.Machine, s.deps.Reader, d, cursor)
	if err != nil {
		return nil, fmt.Errorf("read a parked batch: %w", err)
	}
	return events, nil
}

func (s *Service) exportEvents(ctx context.Context, w io.Writer, owner, channel string, events []fsm.FailedDelivery) (int, error) {
	ids := make([]string, len(events))
	for i := range events {
		ids[i] = events[i].ID
	}

	n := 0
	for len(ids) > 0 {
		got, err := s.recordsOf(ctx, owner, recordsRequest{Channel: channel, IDs: ids})
		if err != nil {
			return n, fmt.Errorf("read the dead letters of node %s: %w", owner, err)
		}
		if _, err := w.Write(got.Lines); err != nil {
			return n, err
		}

		n += len(got.IDs)
		slices.Sort(got.IDs)
		ids = slices.DeleteFunc(ids, func(id string) bool {
			_, written := slices.BinarySearch(got.IDs, id)
			return written
		})
		if len(got.Lines) < recordsBytes && !got.More {
			break
		}
	}

	isMissing := func(d fsm.FailedDelivery) bool {
		return slices.Contains(ids, d.ID) && unfinished(s.deps.Machine, &dlq.Record{EmitterRef: d.EmitterRef, Seq: d.Seq})
	}
	if slices.ContainsFunc(events, isMissing) {
		return n, fmt.Errorf("node %s lacks some records, because it has not written them yet or their files were removed", owner)
	}
	return n, nil
}

func (s *Service) recordsOf(ctx context.Context, owner string, q recordsRequest) (records, error) {
	// Release the CPU slot, so that a stalled owner does not hold up other requests.
	cores.Leave(ctx)

	ctx, cancel := context.WithTimeout(ctx, recordsTimeout)
	defer cancel()

	q.Binary = s.deps.Machine.RespondsInBinary()
	return bulk.Call(ctx, s.deps.Cluster, owner, recordsMethod, q)
}

func (s *Service) recordsHere(ctx context.Context, q recordsRequest) (records, error) {
	if q.Channel != "" {
		// This node may not have applied the newest dead letters yet, and would leave them out.
		if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
			return records{}, fmt.Errorf("catch up with the log: %w", err)
		}
		q.IDs = slices.DeleteFunc(q.IDs, func(id string) bool {
			return !s.deps.Machine.FindLetter(id).Open && s.deps.Volume.StateOf(id) != dlq.Parked
		})
	}

	inChannel := func(ref delivery.EmitterRef) bool {
		e, _ := s.deps.Machine.Emitter(ref)
		return q.Channel == "" || e.Channel == q.Channel
	}
	found, lines, err := s.deps.Volume.Lines(ctx, q.IDs, inChannel, recordsBytes)
	if err != nil {
		return records{}, err
	}

	out := records{IDs: found, More: len(lines) >= recordsBytes}
	out.Lines, err = forgetShrunkIn(s.deps.Machine, lines)
	return out, err
}
