//go:build without_apps

package main

// Replaces apps.go for a library that lacks its calls.

import "context"

func runApp(context.Context, []plan) error { panic("this release has no apps") }
