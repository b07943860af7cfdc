package access

import (
	"cmp"
	"slices"
	"time"

	"penstock/client/apitype"
)

// Describe tells an actor who it is and what it may do. Identify must have accepted the actor.
func (g *Authorizer) Describe(a Actor) apitype.Caller {
	out := apitype.Caller{
		Name:       a.Name,
		Credential: cmp.Or(string(a.via), "none"),
		OpenNode:   !g.Enabled(),
		Roles:      []apitype.GrantedRole{},
	}
	if !a.expires.IsZero() {
		out.ExpiresAt = a.expires.UTC().Format(time.RFC3339)
	}

	for _, role := range Roles {
		granted := apitype.GrantedRole{Role: string(role)}
		everywhere := g.Allow(a, NeedAny(role), "") == nil
		switch {
		case !role.perChannel(), role == Operator && everywhere:
			// The role is listed without patterns, as in the token file.
		case a.Known():
			granted.Channels, granted.Except = a.rights.channels(role)
		case everywhere: // on an open node
			granted.Channels = []string{"*"}
		}

		if everywhere || len(granted.Channels) > 0 {
			out.Roles = append(out.Roles, granted)
		}
	}
	return out
}

// channels returns the patterns of a role's rules. It leaves out an allowed pattern that a denied one covers.
func (r *rights) channels(role Role) (allowed, denied []string) {
	denied = patternsOf(r.deny, role)
	allowed = slices.DeleteFunc(patternsOf(r.allow, role), func(pattern string) bool {
		return slices.ContainsFunc(denied, func(deny string) bool { return matchPattern(deny, pattern) })
	})
	return allowed, denied
}

func patternsOf(rules []rule, role Role) (patterns []string) {
	for _, r := range rules {
		if r.role == role {
			patterns = append(patterns, r.channel)
		}
	}
	slices.Sort(patterns)
	return slices.Compact(patterns)
}
