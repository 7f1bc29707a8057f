def cleanup(case: str):
    print(f"{case}: ran in billing_tasks")
