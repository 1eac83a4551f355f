"""Coverage-guided fuzzing. Each module in `surfaces` is a fuzz target, and `corpus` holds the saved inputs.

A *surface* (`surfaces/`) reads its bytes as an attacker would send them and raises only when something is wrong: an
error that is not the documented one, two copies that disagree, a bound that does not hold, too much work. `__main__`
fuzzes the surfaces for some seconds each, `worker` is one such process, and `test_corpus` replays what is in `corpus/`
with every run of the tests, without the fuzzer.
"""
