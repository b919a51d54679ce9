"""The faults that a schedule can inject."""
