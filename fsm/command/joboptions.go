package command

import (
	"penstock/event"
	"penstock/fsm/internal/wire"
)

// JobStartWith is a JobStart with the options that feature level 2 has added. A job without them still starts with a JobStart.
type JobStartWith struct {
	JobStart
	JobOptions
}

// JobOptions are the settings of a job that a JobStart has no fields for. Their zero value must keep the meaning of a JobStart,
// because the level can rise while such a job runs.
type JobOptions struct {
	// SkipDiscarded leaves out the events that the receiving emitter remembers as discarded.
	SkipDiscarded bool

	// Poison selects poison like dead letters. Unlike with Force, the job doesn't send what is still invalid or has been overtaken.
	Poison bool
	// Parked selects parked batches beside the dead letters, and OnlyParked instead of them.
	Parked, OnlyParked bool
	// Key, unless it is zero, selects the events of one order key.
	Key KeyDigest
}

// KeyDigest stands for an order key, which may be personal data and so must not outlive its events in a job's row.
type KeyDigest [16]byte

// DigestOf returns the digest of an order key of the channel with this IDKey.
func DigestOf(channel event.IDKey, orderKey string) KeyDigest {
	return channel.Sum("job order key", []byte(orderKey))
}

// The flags of JobOptions. An option with a value gets a flag too, which announces that value.
const (
	jobSkipDiscarded = 1 << iota
	jobPoison
	jobParked
	jobOnlyParked
	jobHasKey
)

func (o JobOptions) flags() (flags uint64) {
	if o.SkipDiscarded {
		flags |= jobSkipDiscarded
	}
	if o.Poison {
		flags |= jobPoison
	}
	if o.Parked {
		flags |= jobParked
	}
	if o.OnlyParked {
		flags |= jobOnlyParked
	}
	if o.Key != (KeyDigest{}) {
		flags |= jobHasKey
	}
	return flags
}

// AppendJobOptions appends the encoding used in the command and in rows: | flags n | with the flag 16: key [16] |.
func AppendJobOptions(dst []byte, o JobOptions) []byte {
	dst = wire.AppendUint(dst, o.flags())
	if o.flags()&jobHasKey != 0 {
		dst = append(dst, o.Key[:]...)
	}
	return dst
}

// ReadJobOptions is the inverse of AppendJobOptions.
func ReadJobOptions(r *wire.Reader) JobOptions {
	flags := r.Uint()
	o := JobOptions{
		SkipDiscarded: flags&jobSkipDiscarded != 0,
		Poison:        flags&jobPoison != 0,
		Parked:        flags&jobParked != 0,
		OnlyParked:    flags&jobOnlyParked != 0,
	}
	if flags&jobHasKey != 0 {
		copy(o.Key[:], r.Raw(len(o.Key)))
	}

	if flags != o.flags() {
		r.Fail("job options %d", flags)
	}
	return o
}

// StartOf returns the command that starts a job, which is one of feature level 1 unless the job has options.
func StartOf(start JobStart, options JobOptions) Command {
	if options == (JobOptions{}) {
		return start
	}
	return JobStartWith{start, options}
}

// Kind implements Command.
func (JobStartWith) Kind() Kind { return KindJobStartWith }

// Append appends | job-start | options |.
func (c JobStartWith) Append(dst []byte) []byte {
	return AppendJobOptions(AppendJobStart(head(dst, KindJobStartWith), c.JobStart), c.JobOptions)
}

func decodeJobStartWith(r *wire.Reader) Command {
	return JobStartWith{ReadJobStart(r), ReadJobOptions(r)}
}
