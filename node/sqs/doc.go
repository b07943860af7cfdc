// Package sqs speaks the protocol of Amazon SQS, in its JSON and its Query dialect. It follows Amazon's public API
// reference. docs/reference/sqs.md lists the differences.
//
// A request takes four steps:
//
//  1. [ParseSignature] and [Verifier.Verify] check who has sent it, before anything parses the body.
//  2. [Decode] turns either dialect into one [Request] (decode.go, query.go).
//  3. [Request.Do] checks the parameters, and calls the [Engine]. actions.go has one line for each action.
//  4. [Encode] turns the result or the [Error] into the request's dialect.
//
// A queue is an emitter of a channel (attributes.go), and a message is an event (message.go). The package keeps no
// state and does no I/O. The engine checks roles and limits.
package sqs
