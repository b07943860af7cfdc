package humanize

// Role returns the name of a member's role in the cluster.
func Role(leader, voter bool) string {
	switch {
	case leader:
		return "leader"
	case voter:
		return "follower"
	}
	return "non-voter"
}
