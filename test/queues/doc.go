// Package queues tests the SQS port of three real nodes: with clients that others have written, and at large sizes.
package queues
