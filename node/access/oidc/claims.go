package oidc

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// maxClaimName bounds the memory for nested claims, each of which repeats the names of its parents.
const maxClaimName = 256

// claimSet is the payload of a token, flattened as Identity.Claims describes.
type claimSet map[string][]string

// UnmarshalJSON implements json.Unmarshaler.
func (c *claimSet) UnmarshalJSON(payload []byte) error {
	var top map[string]any
	d := json.NewDecoder(bytes.NewReader(payload))
	d.UseNumber() // numeric ids keep all their digits
	if err := d.Decode(&top); err != nil {
		return err
	}

	*c = claimSet{}
	for name, value := range top {
		c.add(name, value)
	}

	// Trust only a verified email address, because many issuers let users enter any address.
	if !slices.Equal((*c)["email_verified"], []string{"true"}) {
		delete(*c, "email")
	}
	return nil
}

// add flattens a claim into string values. The fields of an object get dotted names.
func (c claimSet) add(name string, value any) {
	if len(name) > maxClaimName {
		return
	}
	switch value := value.(type) {
	case map[string]any:
		for key, v := range value {
			c.add(name+"."+key, v)
		}
	case []any:
		for _, v := range value {
			// Flattening a list of objects would let two conditions match fields of different objects.
			if _, isObject := v.(map[string]any); !isObject {
				c.add(name, v)
			}
		}
	case string:
		if name == "scope" || name == "scp" { // separated by spaces (RFC 8693, section 4.2)
			c[name] = append(c[name], strings.Fields(value)...)
		} else if value != "" {
			c[name] = append(c[name], value)
		}
	case bool, json.Number:
		c[name] = append(c[name], fmt.Sprint(value))
	}
}
