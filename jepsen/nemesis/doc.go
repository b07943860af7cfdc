//go:build linux

// Package nemesis injects faults into processes, power, disks, files, links and destinations.
//
// Each activation is confirmed by an observed effect, such as an exit, a failed write or counted packets.
// Every fault is undone at its end, and the seed determines the plan. Destructive faults (damage, lost disk)
// run alone, on one node of a healthy cluster, because that is the scope of P2.
package nemesis
