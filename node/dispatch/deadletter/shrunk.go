package deadletter

import (
	"bytes"
	"fmt"

	"penstock/dlq"
	"penstock/fsm"
)

// forgetIfShrunk erases the record's responses if its pending batch has lost events since, and reports whether it has. The files
// follow only at the next prune, so everything that reads a record or takes it over calls this too (P14).
func forgetIfShrunk(m *fsm.Machine, r *dlq.Record) bool {
	return r.State == dlq.Parked && r.BatchEvents > 1 && r.ShrinkBatch(len(m.StuckMembers(r.EmitterRef, r.Seq)))
}

// forgetShrunkIn is forgetIfShrunk for the lines of a volume. It parses only those of parked events.
func forgetShrunkIn(m *fsm.Machine, lines []byte) ([]byte, error) {
	if !bytes.Contains(lines, []byte(dlq.Parked)) {
		return lines, nil
	}

	out := make([]byte, 0, len(lines))
	for line := range bytes.Lines(lines) {
		if dlq.StateOfLine(line) != dlq.Parked {
			out = append(out, line...)
			continue
		}

		r, err := dlq.ParseLine(line)
		if err == nil {
			forgetIfShrunk(m, &r)
			out, err = r.AppendLine(out)
		}
		if err != nil {
			return nil, fmt.Errorf("read the record of a parked event: %w", err)
		}
	}
	return out, nil
}
