// Package job runs replay jobs, which send an emitter's dead letters or its finished events again.
//
// The state machine holds each job's unfinished steps and its results. The owner of the receiving emitter does the work, and
// supplies the batches to a replay.Replay:
//
//	read the next step ──> order and attempts ─> record the result ─> commit it, as soon as it is known
//	(events.go, letters.go)   (emit/replay)          (send.go)             (progress.go, report.go)
//
// A step is committed only after its result is known. So the next owner skips nothing, and redelivers only the batches of
// the unfinished steps, with the same ids (P6). HTTP and the audit intent are left to node/api.
//
// A move task is a job too (move.go). It needs no attempts, because each of its steps is one command.
package job
