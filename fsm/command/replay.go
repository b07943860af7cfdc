package command

import (
	"fmt"

	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// ReplayClaim reserves dead letters or poison for a replay, which blocks other replays and discards. Only the
// current owner may claim. An outcome, a release or a new epoch ends the claim.
type ReplayClaim struct {
	delivery.EmitterRef
	Epoch uint64
	Node  string
	// ID makes the claim idempotent. For a manual replay it must be the id of an open audit intent.
	ID [16]byte
	// Scheduled marks an automatic replay. It needs no intent, and is limited by max_retries.
	Scheduled bool
	// Force allows a manual replay of poison.
	Force bool
	Seqs  []uint64 // ascending
}

// ReplayRelease ends a claim without recording an attempt.
type ReplayRelease struct {
	delivery.EmitterRef
	Epoch uint64
	Node  string
	ID    [16]byte // of the claim
	Seqs  []uint64 // ascending
}

// Discard gives up dead letters or poison of one emitter. Any node may propose it under an open intent.
type Discard struct {
	delivery.EmitterRef
	Intent [16]byte
	Seqs   []uint64 // ascending
}

// Kind implements Command.
func (ReplayClaim) Kind() Kind   { return KindReplayClaim }
func (ReplayRelease) Kind() Kind { return KindReplayRelease }
func (Discard) Kind() Kind       { return KindDiscard }

// Append implements Command.
func (c ReplayClaim) Append(dst []byte) []byte {
	dst = wire.AppendUint(wire.AppendUint(head(dst, KindReplayClaim), c.ChannelIndex), c.EmitterIndex)
	dst = wire.AppendString(wire.AppendUint(dst, c.Epoch), c.Node)
	dst = wire.AppendBool(wire.AppendBool(append(dst, c.ID[:]...), c.Scheduled), c.Force)
	return appendSeqs(dst, c.Seqs)
}

func decodeReplayClaim(r *wire.Reader) Command {
	c := ReplayClaim{EmitterRef: readEmitterRef(r), Epoch: r.Uint(), Node: r.String(maxName)}
	copy(c.ID[:], r.Raw(len(c.ID)))
	c.Scheduled = r.Bool()
	c.Force = r.Bool()
	c.Seqs = readSeqs(r)
	return c
}

// Append implements Command.
func (c ReplayRelease) Append(dst []byte) []byte {
	dst = wire.AppendUint(wire.AppendUint(head(dst, KindReplayRelease), c.ChannelIndex), c.EmitterIndex)
	dst = wire.AppendString(wire.AppendUint(dst, c.Epoch), c.Node)
	return appendSeqs(append(dst, c.ID[:]...), c.Seqs)
}

func decodeReplayRelease(r *wire.Reader) Command {
	c := ReplayRelease{EmitterRef: readEmitterRef(r), Epoch: r.Uint(), Node: r.String(maxName)}
	copy(c.ID[:], r.Raw(len(c.ID)))
	c.Seqs = readSeqs(r)
	return c
}

// Append implements Command.
func (c Discard) Append(dst []byte) []byte {
	dst = wire.AppendUint(wire.AppendUint(head(dst, KindDiscard), c.ChannelIndex), c.EmitterIndex)
	return appendSeqs(append(dst, c.Intent[:]...), c.Seqs)
}

func decodeDiscard(r *wire.Reader) Command {
	c := Discard{EmitterRef: readEmitterRef(r)}
	copy(c.Intent[:], r.Raw(len(c.Intent)))
	c.Seqs = readSeqs(r)
	return c
}

// appendSeqs appends | count n | { seq - the one before n } ... |. They ascend and none is 0.
func appendSeqs(dst []byte, seqs []uint64) []byte {
	dst = wire.AppendUint(dst, uint64(len(seqs)))
	last := uint64(0)
	for _, s := range seqs {
		dst = wire.AppendUint(dst, s-last)
		last = s
	}
	return dst
}

func readSeqs(r *wire.Reader) []uint64 {
	var seqs []uint64
	last := uint64(0)
	for range r.Count(1) {
		d := r.Uint()
		if d == 0 || last+d < last {
			r.Fail("sequence numbers do not ascend")
			return nil
		}
		last += d
		seqs = append(seqs, last)
	}
	return seqs
}

const resultLetters = 0xB5

// LettersResult is the result of ReplayClaim, ReplayRelease, Discard and Cancel: one state per sequence number, in
// order, when OK.
type LettersResult struct {
	Status Status
	States []delivery.LetterState
}

// Append appends | 0xB5 | 1 | status | count n | { state } ... |.
func (r LettersResult) Append(dst []byte) []byte {
	dst = wire.AppendUint(append(dst, resultLetters, version, byte(r.Status)), uint64(len(r.States)))
	for _, s := range r.States {
		dst = append(dst, byte(s))
	}
	return dst
}

// DecodeLettersResult reads the result of a ReplayClaim, ReplayRelease or Discard.
func DecodeLettersResult(b []byte) (LettersResult, error) {
	r, status, err := openResult(b, resultLetters)
	if err != nil {
		return LettersResult{}, err
	}

	res := LettersResult{Status: status}
	for range r.Count(1) {
		s := delivery.LetterState(r.Byte())
		if s < delivery.LetterOpen || s > delivery.LetterForbidden {
			return LettersResult{}, fmt.Errorf("decode result: letter state %d: %w", s, ErrUnknown)
		}
		res.States = append(res.States, s)
	}
	return res, closeResult(&r)
}
