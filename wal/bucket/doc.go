// Package bucket keeps a log in object storage, with one writer at a time. It knows numbers and bytes, and leaves
// the meaning of entries to its caller. docs/internals/format/bucket.md describes the objects.
//
// A process starts as a Follower, which copies the log. When the active node has left or is silent, the follower claims
// the log and gets a Writer. These rules keep every acknowledged entry, whatever the clocks and the network do:
//
//   - Claim: raise the epoch in the head. Read to the first free number. From there on, fill as many numbers with
//     fences (empty objects) as a writer may have in flight. Then check that the head is still ours.
//   - Read: go by number, without gaps. An object is dead if an earlier one has a higher epoch.
//   - Append: create objects only if they are absent. An entry is durable when its object and all earlier ones exist.
//   - Collect: replace the head first, and delete afterwards. Never delete a fence, because a former active node may wake
//     at any time and would find its next number free.
//
// model_test.go checks the rules in every interleaving, and shows that each one is needed. Only the delivery
// owner lease depends on time: see Writer.LeaseRemaining.
package bucket
