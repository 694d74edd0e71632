module scenario-driver-go

go 1.27

require github.com/quorate/quorate/client/go v0.0.0

replace github.com/quorate/quorate/client/go => ../../../../../client/go
