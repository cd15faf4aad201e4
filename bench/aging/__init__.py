"""The parts of ./dev suite aging. Each builds one kind of old filesystem at a given size, and measures it."""
