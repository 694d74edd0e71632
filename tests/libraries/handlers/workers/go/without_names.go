//go:build v0.4.0

package main

// Replaces names.go for a library that lacks its calls.

import (
	"context"
	"errors"

	quorate "github.com/quorate/quorate/client/go"
)

func identity(*quorate.Delivery) string { return "" }

func steer(context.Context, string, string) error { return errors.ErrUnsupported }
