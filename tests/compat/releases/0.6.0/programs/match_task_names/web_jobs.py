def cleanup(case: str):
    print(f"{case}: ran in web_jobs")
