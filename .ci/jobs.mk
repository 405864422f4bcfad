# The jobs of .ci/run: first `parallel`, then `sequential`. To run a single one: make -f .ci/jobs.mk ci/lint
include Makefile

# The longest jobs come first, so that none of them runs alone at the end.
ALL := compiled test-slow types test simulation $(addprefix system-test_,$(MAIN_JOB_TESTS)) $(COMPILED_JOBS) \
  $(addprefix system-test_,$(GUARD_TESTS)) docs lint

.PHONY: parallel sequential
parallel: $(addprefix ci/,$(filter-out $(ALONE),$(ALL)))
sequential: $(addprefix ci/,$(filter $(ALONE),$(ALL)))

# Jobs run in separate makes, so prerequisites that they share must be built by .ci/run or declared here.
$(addprefix ci/,$(COMPILED_JOBS)): ci/compiled

# The other simulations take minutes, and run in "make compat".
ci/simulation: SIMULATIONS := tests.simulation.test_rebalance.TenNodesTests.test_new_node_gets_its_share_with_seed_0 \
  $(addprefix tests.simulation.test_rebalance.TenNodesTests.test_new_node_gets_its_share_with_seed_,1 2) \
  tests.simulation.test_years tests.simulation.test_server_years

# Each job runs its own make, without the flags of this one, so that it does not take part in this job server.
ci/%:
	@MAKEFLAGS= $(BIN)/python -m dev.job $* \
	  make --no-print-directory NO_SKIPS=1 JOB= SIMULATIONS="$(SIMULATIONS)" $*
