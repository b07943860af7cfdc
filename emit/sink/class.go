package sink

import (
	"fmt"
	"strconv"

	"penstock/internal/delivery"
)

// Classifier turns the HTTP status of a failed attempt into a class.
type Classifier struct {
	exact    map[int]delivery.Class // by status
	hundreds [10]delivery.Class     // by status / 100; ClassNone if not overridden
}

// NewClassifier parses an emitter's overrides, which map a status ("404") or a range ("5xx") to a class name.
// A status takes precedence over its range.
func NewClassifier(overrides map[string]string) (*Classifier, error) {
	c := &Classifier{exact: map[int]delivery.Class{}}
	for key, name := range overrides {
		class, err := delivery.ParseClass(name)
		if err != nil {
			return nil, fmt.Errorf("classes: %q: %w", key, err)
		}
		if len(key) == 3 && key[0] >= '3' && key[0] <= '5' && key[1:] == "xx" {
			c.hundreds[key[0]-'0'] = class
			continue
		}
		status, err := strconv.Atoi(key)
		if err != nil || status < 300 || status > 599 {
			return nil, fmt.Errorf("classes: %q: want a status from 300 to 599, or 3xx, 4xx, 5xx", key)
		}
		c.exact[status] = class
	}
	return c, nil
}

// Class returns the class of an unsuccessful status. Redirects are permanent, because they are never followed
// and an operator must fix the URL. Unusual statuses are transient, because a retry loses nothing.
func (c *Classifier) Class(status int) delivery.Class {
	if class, ok := c.exact[status]; ok {
		return class
	}
	if h := status / 100; h >= 0 && h < len(c.hundreds) && c.hundreds[h] != delivery.ClassNone {
		return c.hundreds[h]
	}
	switch {
	case status == 401 || status == 403:
		return delivery.ClassAuth
	case status == 408 || status == 425 || status == 429:
		return delivery.ClassTransient
	case status >= 300 && status < 500:
		return delivery.ClassPermanent
	default:
		return delivery.ClassTransient
	}
}
