// Package rescue implements "penstock cluster recover". It works offline, and turns one surviving node into the
// only voter of a cluster with a new id. That can lose acknowledged entries, so Plan reports the possible losses
// before Recover changes anything.
//
// Adopt creates such a cluster from the data of a backup, for "penstock restore".
package rescue
