// Package clock keeps the cluster's time: the instants that the leader stamps on log entries. Dedup
// windows, retry budgets, the age of kept events and linger are all differences between two such instants.
//
// # The promise
//
// The difference between two instants is the time that passed between them, to within 0.5 % and, for each
// change of leader in between, the error of the new leader's reading (below 50 ms when it followed its
// predecessor). Wall clocks may be wrong, disagree, or be stepped, one by one or all at once: they only
// slew the clock, by at most 0.4 %, towards the wall clocks that a majority of the voters agree on.
//
// People read and type calendar times, which package calendar derives from these instants. When the wall
// clocks of a majority are more than 5 s from the calendar, a Corrector has the leader change the calendar,
// and the cluster's time runs on undisturbed.
//
// # Why it holds
//
// While one node leads, its clock runs with the time since boot, which no step of a wall clock moves. It is
// slewed by maxSlew at most, and oscillators that a time service disciplines are off by 0.05 % at most.
//
// Every other node keeps a copy: the leader's time at the last response to its report, and the time since
// boot that has passed since then. Half the round trip, and maxDrift for the time since, bound how far off
// a copy is; a Reading carries that bound. A new leader continues from the best reading that a voter has,
// its own in nearly every case, and never from before the last applied stamp. So a change of leader adds
// the error of one reading, and errors do not build up in one direction, because a reading is as likely to
// be behind as ahead.
//
// A node also saves its copy to a file. After an outage of all nodes the time since boot shows how long the
// outage lasted, whatever was done to the wall clocks meanwhile.
//
// The time since boot includes the machine's sleep, which a hardware clock measures and may get wrong. A copy
// that is more than 5 s ahead therefore goes back at the next response, or when its node becomes the leader and
// another voter has a better reading. Whoever remembers an instant of a copy must allow for that.
//
// # The exception
//
// Only a wall clock can measure how long a machine was off. When every voter's machine was restarted in one
// outage, each node measures the outage by its own wall clock, and the new leader takes the median of a
// majority: a minority of wrong clocks does no harm. Wall clocks that are all wrong after the restart
// lengthen or shorten the outage by their common error. The same holds for a cluster whose nodes have no
// saved copy yet.
//
// An outage that seems longer than seven days is not counted at all. The time continues from the latest saved
// copy, which is a lower bound of the truth, and the calendar is unconfirmed until the wall clocks come back or
// an operator confirms them. The calendar then records the outage.
package clock
