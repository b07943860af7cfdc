package command

import "penstock/fsm/internal/wire"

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
}

// The flags of JobOptions. An option with a value gets a flag too, which announces that value.
const (
	jobSkipDiscarded = 1 << iota
)

func (o JobOptions) flags() (flags uint64) {
	if o.SkipDiscarded {
		flags |= jobSkipDiscarded
	}
	return flags
}

// AppendJobOptions appends the encoding used in the command and in rows: | flags n |.
func AppendJobOptions(dst []byte, o JobOptions) []byte { return wire.AppendUint(dst, o.flags()) }

// ReadJobOptions is the inverse of AppendJobOptions.
func ReadJobOptions(r *wire.Reader) JobOptions {
	flags := r.Uint()
	o := JobOptions{SkipDiscarded: flags&jobSkipDiscarded != 0}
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
