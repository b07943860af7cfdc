// Package delivery defines the vocabulary of deliveries: emitter references, outcome kinds, failure classes,
// attempts, retry limits and dead-letter states. A delivery is one event for one emitter.
//
// Packages emit, dlq and fsm share these types, so none of them has to translate another's numbers. The
// package has no logic beyond names.
package delivery
