"""The tests of Celery that cannot pass with a pump, by reason."""

EXCEPTIONS = {
    "reads the state of a worker in the test's own process": (
        "test_tasks.test_send_task_without_ignore_result_uses_task_ignore_result",
        "test_tasks.test_send_task_without_ignore_result_stores_result",
        "test_task_redis_result_backend.test_retry_preserves_ignore_result_false",
        "test_task_redis_result_backend.test_retry_preserves_ignore_result_true",
    ),
    "clears the revoked stamps of a worker in the test's own process": (
        "test_tasks.test_revoked_by_headers_simple_canvas",
    ),
    "reads the log of a worker in the test's own process": (
        "test_trace_log_arguments.test_task_success",
        "test_trace_log_arguments.test_task_failed",
    ),
    "expects task_received in the test's own process": (
        "test_task_replacement.test_replaced_task_nesting_level_0",
        "test_task_replacement.test_replaced_task_nesting_level_1",
        "test_task_replacement.test_replaced_task_nesting_chain",
        "test_signal_bound_method_receivers.test_each_instance_receives",
        "test_signal_bound_method_receivers.test_disconnect_leaves_other_instance_connected",
        "test_signal_bound_method_receivers.test_other_instance_receives_after_garbage_collection",
        "test_stamping_mechanism.test_task_received_has_access_to_stamps",
        "test_stamping_mechanism.test_linking_stamped_sig",
        "test_stamping_mechanism.test_err_linking_stamped_sig",
    ),
    "looks for the backend's channels or keys in Redis": (
        "test_task_redis_result_backend.test_asyncresult_forget_cancels_subscription",
        "test_task_redis_result_backend.test_asyncresult_get_cancels_subscription",
        "test_chord.test_chord_on_error",
    ),
}
